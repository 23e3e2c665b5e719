"""Generated chains get the verdict of Go's `crypto/x509`."""

import base64
import json
import random
import subprocess

import pytest

from etcdpy.net.tls import der
from etcdpy.net.tls.certificates import BadCertificate
from etcdpy.net.tls.identity import decode
from etcdpy.net.tls.settings import Setup
from etcdpy.net.tls.verifier import Verifier
from tests.net.tls import variants
from tests.support.programs import GO_MODULES, installed_program

pytestmark = pytest.mark.release


def encoded(certificates):
    return tuple(der.decode_pem(one.pem, "CERTIFICATE")[0] for one in certificates)


def refusals_of_go(jobs):
    def request(chain, host):
        sent, trusted = (
            [base64.b64encode(one).decode() for one in encoded(x)] for x in (chain.sent, chain.trusted)
        )
        return json.dumps({"Sent": sent, "Trusted": trusted, "Host": host})

    command = [installed_program("go"), "run", GO_MODULES / "x509" / "main.go"]
    requests = "\n".join(request(*job) for job in jobs)
    return subprocess.run(
        command, input=requests, text=True, capture_output=True, check=True
    ).stdout.splitlines()


def our_refusal(chain, host):
    try:
        trusted = tuple(map(decode, encoded(chain.trusted)))
        verifier = Verifier(Setup(is_server=not host), trusted, None)
        verifier.check_identity(verifier.verify(encoded(chain.sent)), host)
    except BadCertificate as error:
        return str(error)
    return ""


@pytest.mark.explore
def test_the_verdicts_are_those_of_go():
    rng = random.Random(1)
    jobs = [(chain, rng.choice(("", variants.HOST))) for chain in variants.chains(rng, 400)]
    wrong = {}
    for (chain, host), theirs in zip(jobs, refusals_of_go(jobs), strict=True):
        ours = our_refusal(chain, host)
        if bool(ours) != bool(theirs):
            wrong[chain.label, host] = (theirs, ours)
    assert not wrong


@pytest.mark.parametrize("value", [(0x1A, b"a"), (0x02, b"\1")], ids=["visible string", "integer"])
def test_a_type_that_go_reads_but_not_openssl_is_refused_by_name(value):
    chain = variants.build("attribute", {"root": variants.with_attribute(*value)}, 1)
    assert "a value of an unusual type" in our_refusal(chain, "")
