# A sensor, a gateway and a centre. See docs/features/packages/run-in-a-container.md.
# Nothing here has a login, so all ports are published on the host's loopback only.

x-sluice: &sluice
  image: ${SLUICE_IMAGE_NAME:-localhost/sluice:0.9.0}
  restart: unless-stopped
  mem_limit: 130m
  healthcheck:
    # The image has no shell.
    test: ["CMD", "sluice", "doctor", "--ready"]
    interval: 10s

services:
  # Publishes a rising number each second, and repeats a number until the gateway acknowledges it.
  sensor:
    image: eclipse-mosquitto:2
    init: true
    entrypoint:
      - sh
      - -c
      - |
        count=1
        while sleep 1; do
          mosquitto_pub -h gateway -q 1 -t plant/boiler/count -m $$count && count=$$((count + 1))
        done

  gateway:
    <<: *sluice
    environment:
      SLUICE_MEMORY: 130M
      SLUICE_KAFKA_ADVERTISE: 127.0.0.1:9092
      SLUICE_MQTT_LISTEN: 0.0.0.0:1883
      SLUICE_MQTT_ANONYMOUS: "true"
    ports:
      - 127.0.0.1:1883:1883
      - 127.0.0.1:9092:9092
      - 127.0.0.1:9644:9644
    volumes:
      - gateway:/var/lib/sluice
      - ./gateway.toml:/etc/sluice/conf.d/gateway.toml:ro

  # Any Kafka cluster can take this place.
  centre:
    <<: *sluice
    environment:
      SLUICE_MEMORY: 130M
      SLUICE_KAFKA_ADVERTISE: centre:9092
    ports:
      - 127.0.0.1:9645:9644
    volumes:
      - centre:/var/lib/sluice

volumes:
  gateway:
  centre:
