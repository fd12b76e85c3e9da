"""Valid but unusual input for each library that parses clients' bytes.

Mutations of bytes rarely get past a parser's first check, so these inputs come from grammars. The
broker may refuse one, but must respond, and stay within its CPU time and memory. TEST_SEED repeats
a run, and UNUSUAL_ROUNDS is the number of inputs of each kind.
"""

import base64
import contextlib
import gzip
import json
import os
import random
import socket
import ssl
import struct
import time
import zlib
from pathlib import Path

import lz4.frame
import pytest
import snappy
import zstandard
from kafka.record.util import calc_crc32c

from support import PATIENCE_SECONDS, free_port, http_ingest, mqtt5_client, page, registry
from support.consumer_group import Member
from support.kafka import Connection, Record, batch
from support.mqtt5_client import variable
from support.mqtt_client import packet, string
from support.secure import Site
from support.transforms import deploy

SEED = int(os.environ.get("TEST_SEED", "1"))
ROUNDS = int(os.environ.get("UNUSUAL_ROUNDS", "150"))
# For one input, in a build without optimisation.
CPU_SECONDS_MAX = 5
GROWTH_BYTES_MAX = 60 << 20
SIZES = [0, 1, 2, 127, 128, 1000, 16_384, 65_535]
TEXTS = ["", "a", "é", "\U0010ffff", "\ufeff", "%00", "../", "<&\"'>", "$share", "a" * 300]
NUMBERS = ["0", "-0.0", "5e-324", "1.7976931348623157e308", "-1.7e308", "1e999", "9" * 400]
DISCONNECT = b"\xe0\0"


def several(chance, make, counts=(0, 1, 2, 5)):
    return [make() for _ in range(chance.choice(counts))]


def pieces(chance, data):
    cuts = sorted(several(chance, lambda: chance.randint(0, len(data)), (0, 1, 5, 300)))
    return [data[start:end] for start, end in zip([0, *cuts], [*cuts, len(data)], strict=True)]


def exchange(address, data):
    """What the broker sends until it closes the connection."""
    received = b""
    with contextlib.suppress(ConnectionError), http_ingest.raw(address, data) as connection:
        while more := connection.recv(1 << 16):
            received += more
    return received


def json_text(chance, depth=3):
    inner = several(chance, lambda: json_text(chance, depth - 1)) if depth else []
    members = [f"{json.dumps(chance.choice(['a', *TEXTS]))}:{one}" for one in inner]
    levels = chance.choice([1, 1, 1, 120, 5000])
    nested = "[" * levels + ",".join(inner) + "]" * levels
    scalars = [chance.choice(NUMBERS), json.dumps(chance.choice([*TEXTS, "\ud800", None]))]
    return chance.choice([*scalars, nested, "{" + ",".join(members) + "}"])


def pattern(chance, depth=3):
    atoms = [".", "a", r"\w", r"[\s\S]", r"\b", "^", "", "[^a]", "[ab]*a.{200}", "(?:.*a){90}"]
    if not depth or chance.random() < 0.3:
        return chance.choice(atoms) * chance.choice([1, 1, 1, 100])
    inner = chance.choice(["", "|"]).join(several(chance, lambda: pattern(chance, depth - 1)))
    group = chance.choice(["(", "(?:", "(?i:", "(?s:", "(?U:", "(?:", "(?iu:"])
    return f"{group}{inner})" + chance.choice(["", "*", "+?", "{0}", "{0}", "{3,}", "{0,50}"])


def gzipped(chance, data):
    """Several members, with all optional fields."""

    def member(piece):
        extra = chance.randbytes(chance.choice(SIZES[:6]))
        head = b"\x1f\x8b\x08\x1f" + bytes(6) + struct.pack("<H", len(extra)) + extra + b"n\0c\0"
        head += struct.pack("<H", zlib.crc32(head) & 0xFFFF)
        return head + gzip.compress(piece, chance.choice([0, 1, 9]))[10:]

    return b"".join(map(member, pieces(chance, data)))


def mqtt_stream(chance):
    def value(form):
        text = chance.choice(TEXTS)
        pairs = [(text, text)] * chance.choice([1, 2, 900])
        choices = {"string": [text], "pair": [pairs], "B": [0, 1], "H": [1, 9]}
        return chance.choice(choices.get(form, [1000, 2**28 - 1]))

    def some(names):
        chosen = [one for one in [*names.split(), "user_property"] if chance.random() < 0.4]
        return {one: value(mqtt5_client.PROPERTIES[one][1]) for one in chosen}

    def topic():
        return "t/" + "/".join(several(chance, lambda: chance.choice(TEXTS), (0, 1, 3, 200)))

    message = "payload_format message_expiry content_type correlation_data"
    will = chance.choice([None, (topic(), "", chance.randrange(3), some(message + " will_delay"))])
    session = some("receive_maximum maximum_packet_size topic_alias_maximum")
    stream = mqtt5_client.connect5_packet(chance.choice(TEXTS), will=will, **session)
    filters = several(chance, lambda: topic() + chance.choice(["", "/#", "/+"]), (1, 20))
    options = mqtt5_client.properties(**some("subscription_identifier"))
    stream += packet(0x82, b"\0\1" + options + b"".join(string(one) + b"\x2d" for one in filters))
    options = mqtt5_client.properties(**some(message + " topic_alias"))
    body = string(topic()) + b"\xff\xff" + options + bytes(chance.choice(SIZES))
    return stream + packet(chance.choice([0x32, 0x34, 0x3A]), body) + DISCONNECT


# Each of these sends one input, and returns whether it was accepted.


def mqtt_packets(site, chance):
    return exchange(f"127.0.0.1:{site.mqtt_port}", mqtt_stream(chance))[3:4] == b"\0"


def websocket_frames(site, chance):
    def frame(first, data):
        size = len(data)
        long = struct.pack(">BH", 254, size) if size < 65_536 else struct.pack(">BQ", 255, size)
        return bytes([first]) + (bytes([128 + size]) if size < 126 else long) + bytes(4) + data

    headers = [
        "hOsT: localhost",
        "Connection: keep-alive,  Upgrade",
        "Upgrade: WebSocket",
        "Sec-WebSocket-Version: 13",
        f"Sec-WebSocket-Key: {base64.b64encode(chance.randbytes(16)).decode()}",
        "Sec-WebSocket-Protocol: " + "a, " * chance.choice([0, 500]) + "mqtt",
        *several(chance, lambda: "Sec-WebSocket-Extensions: " + chance.choice(TEXTS), (0, 3, 200)),
    ]
    stream = "\r\n".join(["GET /mqtt HTTP/1.1", *chance.sample(headers, len(headers)), "\r\n"])
    stream = stream.encode()
    for number, piece in enumerate(pieces(chance, mqtt_stream(chance))):
        stream += frame(0 if number else 2, piece) + frame(chance.choice([0x89, 0x8A]), piece[:125])
    return b" 101 " in exchange(site.settings["mqtt.websocket.listen"], stream + frame(0x80, b""))


def http_requests(site, chance):
    body = '{"records":[{"value":' + json_text(chance) + "}]}"
    chunks = [one for one in pieces(chance, gzipped(chance, body.encode())) if one]
    extension = chance.choice([b"", b";a", b';a="b;\\""'])
    body = b"".join(b"%08X%s\r\n%s\r\n" % (len(one), extension, one) for one in chunks)
    address, path = chance.choice(
        [(site.ingest, "/topics/t")] * 3
        + [(site.registry.address, "/subjects/s"), (site.admin_address, "/transforms/%F0%9F")]
    )
    origin = chance.choice(["", "http://localhost"])
    lines = [
        f"POST {origin}{path}{'?&&' * chance.randrange(2)} HTTP/1.1",
        "Host: localhost\r\nConnection: TE, close\r\nTransfer-Encoding: Chunked",
        "Content-Encoding: gzip\r\nContent-Type: application/vnd.kafka.json.v2+json;a=b",
        *several(chance, lambda: "Expect: 100-continue", (0, 1)),
        *several(chance, lambda: "Accept:\t" + chance.choice(TEXTS), (0, 1, 5, 120)),
    ]
    trailers = b"a: b\r\n" * chance.choice([0, 1, 200])
    head = "\r\n".join([*lines, "\r\n"]).encode()
    return b" 200 " in exchange(address, head + body + b"0\r\n" + trailers + b"\r\n")


def compressed_batches(site, chance):
    def lz4_frame(piece):
        flags = ("block_linked", "content_checksum", "block_checksum", "store_size")
        options = {flag: chance.random() < 0.5 for flag in flags}
        return lz4.frame.compress(piece, block_size=chance.randint(4, 7), **options)

    def zstd_frame(piece):
        frame = zstandard.ZstdCompressor(level=-5, write_content_size=False).compress(piece)
        # A frame may announce a larger window than it needs.
        window = max(frame[5], chance.choice([0, 13, 17, 21]) << 3)
        return b"\x50\x2a\x4d\x18" + bytes(4) + frame[:5] + bytes([window]) + frame[6:]

    def snappy_block(piece):
        return struct.pack(">i", len(block := snappy.compress(piece))) + block

    plain = registry.batch_of(*[bytes(chance.choice(SIZES))] * chance.choice([1, 3, 30]), key=b"k")
    codec, parts = chance.randint(1, 4), pieces(chance, plain[61:])
    if codec == 1:
        records = gzipped(chance, plain[61:])
    else:
        head = b"\x82SNAPPY\0\0\0\0\1\0\0\0\1" * (codec == 2)
        records = head + b"".join(map([snappy_block, lz4_frame, zstd_frame][codec - 2], parts))
    covered = struct.pack(">h", codec) + plain[23:61] + records
    whole = struct.pack(">qiibI", 0, len(covered) + 9, -1, 2, calc_crc32c(covered)) + covered
    with Connection(site.bootstrap) as kafka:
        return kafka.try_produce("compacted", 0, whole).error_code == 0


def regular_expressions(site, chance):
    text = pattern(chance)
    with Connection(site.bootstrap) as kafka:
        member = Member(kafka, "g", regex=text[:32_000])
        kafka.ask("FindCoordinator", 0, key="g")
        is_accepted = member.heartbeat() == 0
        member.send(epoch=-1)
        header = struct.pack(">hhihx", 66, 2, 0, -1) + b"\1\1" + struct.pack(">q", -1)
        kafka.send_frame(header + variable(len(text[:1024]) + 1) + text[:1024].encode() + b"\0")
        assert kafka.receive_frame()
    return is_accepted


def records_on_the_page(site, chance):
    times = [0, 1, int(time.time() * 1000), 253_402_300_800_000, 2**63 - 1]
    value = f'{{"a":{chance.choice(NUMBERS)},"b":{json_text(chance, 1)}}}'.encode()
    with Connection(site.bootstrap) as kafka:
        kafka.try_produce("t", 0, batch([Record(value[:99], value, chance.choice(times))]))
    moment = chance.choice(["", "", "9999-12-31T23:59:60", "-009999-01-01T00:00", "0000-01-01"])
    return site.admin("GET", f"/ui/records?topic=t&field=a&time={moment}")[0] == 200


def tls_handshakes(site, chance):
    context = site.context(chance.choice([None, "ada"]))
    context.check_hostname = False
    context.maximum_version = chance.choice([ssl.TLSVersion.TLSv1_2, ssl.TLSVersion.TLSv1_3])
    context.set_ecdh_curve(chance.choice(["prime256v1", "secp384r1", "secp521r1"]))
    context.set_alpn_protocols(["a" * chance.choice([1, 255])] * chance.choice([0, 1, 200]))
    name = chance.choice([None, "localhost.", "ü.example", "_", ".".join(["a" * 60] * 4)])
    incoming, outgoing = ssl.MemoryBIO(), ssl.MemoryBIO()
    tls = context.wrap_bio(incoming, outgoing, server_hostname=name)
    address = ("127.0.0.1", site.ports[chance.choice(["sasl", "mtls"])])
    refused = contextlib.suppress(ssl.SSLError, ConnectionError)
    with refused, socket.create_connection(address, PATIENCE_SECONDS) as connection:
        while True:
            with contextlib.suppress(ssl.SSLWantReadError):
                tls.do_handshake()
                connection.sendall(outgoing.read())
                return True
            data = outgoing.read()
            if data[:3] == b"\x16\x03\x01" and len(data) < 16_384:
                parts = filter(None, pieces(chance, data[5:]))
                data = b"".join(data[:3] + struct.pack(">H", len(one)) + one for one in parts)
            connection.sendall(data)
            incoming.write(more) if (more := connection.recv(1 << 16)) else incoming.write_eof()
    return False


def wasm_modules(site, chance):
    def vector(items):
        return variable(len(items)) + b"".join(items)

    def sized(data):
        return variable(len(data)) + data

    count, get = chance.choice([1, 100, 5000]), b"\x20\0"
    shapes = [
        b"\x02\x40" * count + b"\x0b" * count,
        (get + b"\x04\x7f") * count + get + b"\x05\x00\x0b" * count + b"\x1a",
        get * count + b"\x03\x40\x0b\x22\0" * count + b"\x1a" * count,
        b"\x02\x7f" + get * 2 + b"\x0e" + vector([b"\0"] * count) + b"\0\x0b\x1a",
        b"\x41\x80\x80\x80\x80\x78\x41\x7f\x6d\x28\0\xff\xff\xff\xff\x0f\x1a",
        b"\x00" + b"\x1b" * count + b"\x1a",
    ]
    code = b"".join(several(chance, lambda: chance.choice(shapes)))
    body = sized(b"\1" + variable(chance.choice([1, 1, 29_000, 50_000])) + b"\x7f" + code + b"\x0b")
    functions = max(1, chance.choice([0, 20_000]) // len(body))
    sections = {1: [b"\x60\0\0"], 3: [b"\0"] * functions, 5: [b"\0\1"], 10: [body] * functions}
    sections[11] = [b"\1\0"] * chance.choice([0, 0, 100_000])
    file = site.config_file.with_name("unusual.wasm")
    contents = b"".join(bytes([id_]) + sized(vector(items)) for id_, items in sections.items())
    file.write_bytes(b"\0asm\1\0\0\0" + contents)
    flags = "--input-topic t --output-topic compacted"
    # The imports are checked after the compilation.
    return "does not import" in deploy(site, "unusual", file, flags, check=False).stderr


def protobuf_text(chance, depth=2):
    def member(number):
        kind = chance.choice(["int32", "bytes", "double", "Any", "FileOptions"])
        name = chance.choice(["key", "value", "java_package", "type_url"]) + "_" * (number // 3)
        fields = [f"{one} {name} = {number};" for one in (f"repeated {kind}", f"map<bool,{kind}>")]
        others = ["option map_entry = true;", "option message_set_wire_format = true;", ";"]
        nested = protobuf_text(chance, depth - 1) if depth else "extensions 9 to max;"
        return chance.choice([*fields, f"optional {kind} {name} = {number};", *others, nested])

    return "".join(
        f"message {name} {{ {' '.join(map(member, range(1, chance.randint(1, 4))))} }}"
        for name in ("Any", "FileOptions")
    )


def avro_type(chance, depth=3):
    if not depth:
        return chance.choice(["null", "bytes", "long", []])
    inner, name = avro_type(chance, depth - 1), chance.choice(["R", ".R", "a.int"]) + "_" * depth
    field = {"name": "f", "type": chance.choice([inner, name]), "default": {}}
    logical = {"logicalType": chance.choice(["decimal", "uuid", "duration", "big-decimal"])}
    logical |= {key: chance.choice([0, 16, 2**31, 2**63]) for key in ("size", "precision", "scale")}
    kind = chance.choice(["record", "array", "map", "fixed", "enum", "bytes"])
    parts = {"fields": [field], "items": inner, "values": inner, "symbols": []}
    return {"type": kind, "name": name, **parts, **logical}


def json_schema(chance, depth=3):
    inner = json_schema(chance, depth - 1) if depth else chance.choice([True, {"$ref": "#"}])
    keywords = {"not": inner, "oneOf": [inner, True], "items": inner, "uniqueItems": True}
    keywords |= {"patternProperties": {pattern(chance, 0): inner}, "pattern": pattern(chance, 1)}
    keywords |= {"multipleOf": chance.choice([5e-324, 1e308]), "minLength": 1e30}
    keywords["format"] = chance.choice(["regex", "idn-email", "iri", "time", "uri-template"])
    return dict(chance.sample(sorted(keywords.items()), 2))


def schemas(site, chance):
    head = chance.choice(["", "package google.protobuf;"])
    head += chance.choice(["", 'option java_package = "a";'])
    texts = {"PROTOBUF": head + protobuf_text(chance), "AVRO": json.dumps(avro_type(chance))}
    kind, text = chance.choice([*texts.items(), ("JSON", json.dumps(json_schema(chance)))])
    body = {"schemaType": kind, "schema": text}
    checked, _ = site.registry.send("POST", f"/compatibility/subjects/{kind}/versions", body)
    site.registry.send("DELETE", f"/subjects/{kind}")
    status, response = site.registry.send("POST", f"/subjects/{kind}/versions", body)
    assert {checked, status} <= {200, 422}, response
    if status == 200:
        value = registry.serialised(
            response["id"], *chance.choices(range(6), k=chance.randrange(5))
        )
        with Connection(site.bootstrap) as kafka:
            offset = kafka.produce("t", 0, registry.batch_of(value))
            kafka.try_produce("validated", 0, registry.batch_of(json_text(chance).encode()))
        assert page.get(site, "/ui/records", topic="t", partition=0, offset=offset).status == 200
    return status == 200


def usage(site):
    """The broker's CPU time, and its peak memory."""
    directory = Path(f"/proc/{site.process.pid}")
    ticks = sum(map(int, (directory / "stat").read_text().rsplit(")")[-1].split()[11:13]))
    peak = (directory / "status").read_text().split("VmHWM:")[1].split()[0]
    return ticks / os.sysconf("SC_CLK_TCK"), int(peak) << 10


@pytest.mark.timed
@pytest.mark.parametrize(
    "send",
    [
        mqtt_packets,
        websocket_frames,
        http_requests,
        compressed_batches,
        regular_expressions,
        records_on_the_page,
        tls_handshakes,
        wasm_modules,
        schemas,
    ],
)
def test_no_input_ends_stalls_or_bloats_the_broker(tmp_path, send):
    site = Site(tmp_path, {"mqtt.websocket.listen": f"127.0.0.1:{free_port()}"})
    site.registry, site.ingest = registry.listen(site), http_ingest.listen(site)
    names = random.Random(SEED)
    with site:
        site.cli("topic", "create", "t", *("".join(names.choices("ab", k=240)) for _ in range(50)))
        site.cli("topic", "create", "compacted", "-c", "cleanup.policy=compact")
        site.cli("topic", "create", "validated", "-c", "sluice.value.schema.subject=JSON")
        accepted, longest, (_, start_bytes) = 0, 0, usage(site)
        for number in range(ROUNDS):
            before, _ = usage(site)
            accepted += send(site, random.Random(f"{SEED} {number}"))
            assert site.process.poll() is None, f"input {number}: {site.log()[-2000:]}"
            after, peak_bytes = usage(site)
            longest, growth = max(longest, after - before), peak_bytes - start_bytes
            assert longest < CPU_SECONDS_MAX and growth < GROWTH_BYTES_MAX, f"input {number}"
        site.stop()
    print(f"{send.__name__}: {accepted} of {ROUNDS} accepted, {longest:.2f} s, {growth >> 20} MiB")
    assert accepted > ROUNDS // 5, "the grammar does not get past the first checks"
