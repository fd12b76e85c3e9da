"""The tested Kafka clients as commands that print a topic's first records."""

import shutil

from .installed import TESTS, require


def consumer_commands(address: str, topic: str, count: int) -> list[str]:
    """Each prints a line for a record, which ends with its header `_o` and its value."""
    require("python-plain", "python-old", "kafkajs", "go-consumers", "kcat", "kafka")
    cache, script = TESTS / ".cache", TESTS / "clients/python/consume.py"
    programs = [f"{shutil.which('node')} {TESTS}/clients/javascript/consume.mjs"]
    for client in ("confluent", "kafka_python", "aiokafka", "faststream"):
        programs.append(f"{cache}/venv-plain/bin/python {script} {client}")
    for client in ("confluent", "kafka_python"):
        programs.append(f"{cache}/venv-old/bin/python {script} {client}")
    for client in ("franz-go", "kafka-go", "sarama"):
        programs.append(f"{cache}/go/consume {client}")
    return [
        *(f"{program} {address} {topic} {count}" for program in programs),
        rf"kcat -C -b {address} -t {topic} -c {count} -f '%h %s\n'",
        f"java -cp '{cache}/kafka/libs/*' org.apache.kafka.tools.consumer.ConsoleConsumer"
        f" --bootstrap-server {address} --topic {topic} --from-beginning --max-messages {count}"
        " --formatter-property print.headers=true",
    ]
