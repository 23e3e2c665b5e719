"""Generated chains get the verdict of Go's `crypto/x509`, except for the listed flaws."""

import base64
import json
import random
import re
import subprocess

import pytest

from etcdpy.net.tls import der
from etcdpy.net.tls.certificates import BadCertificate
from etcdpy.net.tls.identity import decode
from etcdpy.net.tls.settings import Setup
from etcdpy.net.tls.verifier import Verifier
from tests.net.tls import variants
from tests.support.programs import GO_MODULES, installed_program

LISTED = re.compile(
    "negative|SHA-224|another case|root CA .* lacks CA:TRUE|requires a policy|its common name"
)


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


def our_flaws(chain, host, *, is_strict):
    """Return the flaws of an accepted chain, None for a refused one."""
    try:
        trusted = tuple(map(decode, encoded(chain.trusted)))
        verifier = Verifier(Setup(is_server=not host, is_strict=is_strict), trusted, None, print)
        return verifier.check_identity(verifier.verify(encoded(chain.sent)), host)
    except BadCertificate:
        return None


@pytest.mark.slow
@pytest.mark.external
def test_only_the_listed_flaws_differ_from_go():
    rng = random.Random(1)
    jobs = [(chain, rng.choice(("", variants.HOST))) for chain in variants.chains(rng, 400)]
    wrong, tolerated = {}, 0
    for (chain, host), refusal in zip(jobs, refusals_of_go(jobs), strict=True):
        strict, default = (our_flaws(chain, host, is_strict=one) for one in (True, False))
        is_listed = default is None or (default and all(map(LISTED.search, default)))
        if not (strict is None and is_listed if refusal else strict == default == ()):
            wrong[chain.label, host] = (refusal, strict, default)
        tolerated += bool(default)
    assert not wrong
    assert tolerated
