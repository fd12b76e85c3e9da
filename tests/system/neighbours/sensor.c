/* A sensor with Mbed TLS 2 in its default configuration.
 *
 *   sensor ADDRESS CA_FILE
 *
 * It publishes each line of its standard input to plant/boiler with QoS 1, as the user boiler, and
 * repeats a reading until it is acknowledged. It exits with 1 if it refuses the certificate.
 */
#include <mbedtls/ctr_drbg.h>
#include <mbedtls/entropy.h>
#include <mbedtls/net_sockets.h>
#include <mbedtls/ssl.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

static const char CONNECT[] =
    "\x10\x24\0\4MQTT\4\xc2\0\x3c\0\6boiler\0\6boiler\0\x08PASSWORD";
static const char TOPIC_AND_ID[] = "\0\x0cplant/boiler\0\1";

static mbedtls_net_context connection;
static mbedtls_ssl_context tls;

/* Sends a packet, and returns whether the response is the expected one of four bytes. */
static int exchange(const void *packet, size_t length, const char *expected) {
    unsigned char response[4];
    return mbedtls_ssl_write(&tls, packet, length) == (int)length &&
           mbedtls_ssl_read(&tls, response, 4) == 4 && memcmp(response, expected, 4) == 0;
}

static int reconnect(const char *address) {
    mbedtls_net_free(&connection);
    mbedtls_ssl_session_reset(&tls);
    if (mbedtls_net_connect(&connection, address, "8883", MBEDTLS_NET_PROTO_TCP) != 0) {
        return 0;
    }
    int result = mbedtls_ssl_handshake(&tls);
    if (result == MBEDTLS_ERR_X509_CERT_VERIFY_FAILED) {
        char reason[200];
        mbedtls_x509_crt_verify_info(reason, sizeof reason, "", mbedtls_ssl_get_verify_result(&tls));
        fprintf(stderr, "%s", reason);
        exit(1);
    }
    return result == 0 && exchange(CONNECT, sizeof CONNECT - 1, "\x20\2\0\0");
}

static int publish(const char *reading) {
    unsigned char packet[128] = {0x32};
    size_t head = sizeof TOPIC_AND_ID - 1, length = strlen(reading);
    packet[1] = (unsigned char)(head + length);
    memcpy(packet + 2, TOPIC_AND_ID, head);
    memcpy(packet + 2 + head, reading, length);
    return exchange(packet, 2 + head + length, "\x40\2\0\1");
}

int main(int count, char **arguments) {
    static mbedtls_entropy_context entropy;
    static mbedtls_ctr_drbg_context generator;
    static mbedtls_x509_crt authority;
    static mbedtls_ssl_config config;
    mbedtls_net_init(&connection);
    mbedtls_entropy_init(&entropy);
    mbedtls_ctr_drbg_init(&generator);
    if (count != 3 || mbedtls_x509_crt_parse_file(&authority, arguments[2]) != 0 ||
        mbedtls_ctr_drbg_seed(&generator, mbedtls_entropy_func, &entropy, NULL, 0) != 0 ||
        mbedtls_ssl_config_defaults(&config, MBEDTLS_SSL_IS_CLIENT, MBEDTLS_SSL_TRANSPORT_STREAM,
                                    MBEDTLS_SSL_PRESET_DEFAULT) != 0) {
        return 2;
    }
    mbedtls_ssl_conf_ca_chain(&config, &authority, NULL);
    mbedtls_ssl_conf_rng(&config, mbedtls_ctr_drbg_random, &generator);
    if (mbedtls_ssl_setup(&tls, &config) != 0 || mbedtls_ssl_set_hostname(&tls, arguments[1]) != 0) {
        return 2;
    }
    mbedtls_ssl_set_bio(&tls, &connection, mbedtls_net_send, mbedtls_net_recv, NULL);
    char reading[64];
    int is_connected = 0;
    while (scanf("%63s", reading) == 1) {
        while (!is_connected || !publish(reading)) {
            usleep(100000);
            is_connected = reconnect(arguments[1]);
        }
    }
    return 0;
}
