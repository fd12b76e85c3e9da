"""A server with the certificate that `openssl req -x509` makes, which is also an authority's."""

import pytest

from support import Broker, free_port, run_sluice
from support.secure import table
from support.secure_centre import openssl

# Only `openssl ca` takes dates.
SIGNER = """
[ca]
default_ca = own
[own]
database = index
new_certs_dir = .
rand_serial = yes
default_md = sha256
copy_extensions = copy
unique_subject = no
policy = any
[any]
commonName = supplied
"""


def make_certificate(directory, name, address="127.0.0.1", years=(2020, 2090)):
    (directory / "signer").write_text(SIGNER)
    (directory / "index").touch()
    request = f"""req -new -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -keyout {name}.key
        -out request -subj /CN=centre -addext basicConstraints=critical,CA:TRUE
        -addext subjectAltName=IP:{address}"""
    openssl(directory, *request.split())
    signing = f"""ca -config signer -batch -notext -selfsign -keyfile {name}.key -in request
        -out {name}.pem -startdate {years[0]}0101000000Z -enddate {years[1]}0101000000Z"""
    openssl(directory, *signing.split())


@pytest.mark.parametrize(
    ("fields", "trusted", "refusal"),
    [
        pytest.param({}, "server", None, marks=pytest.mark.default),
        ({}, "other", "must itself be in the client's CA file"),
        ({"address": "127.0.0.2"}, "server", "not valid for the name 127.0.0.1"),
        ({"years": (2020, 2021)}, "server", "has expired"),
        ({"years": (2089, 2090)}, "server", "not valid yet"),
    ],
)
def test_only_the_very_certificate_is_trusted_within_its_limits(tmp_path, fields, trusted, refusal):
    make_certificate(tmp_path, "server", **fields)
    make_certificate(tmp_path, "other")
    address = f"127.0.0.1:{free_port()}"
    keys = {"name": "tls", "listen": address, "authentication": "none"}
    files = {"tls.certificate": tmp_path / "server.pem", "tls.key": tmp_path / "server.key"}
    with Broker(tmp_path, tables=table("listener", keys | files)):
        flags = ("--brokers", address, "--tls-ca", tmp_path / f"{trusted}.pem")
        result = run_sluice("topic", "list", *flags, check=refusal is None)
        assert refusal is None or refusal in result.stderr
