"""The lab's own certificate authority."""

import json
import ssl
from pathlib import Path

from harness.checks import run, until
from harness.network import internet
from harness.options import OPTIONS


def certificate(name: str, days: int = 90) -> Path:
    """A file with a key and its certificate from the lab's own authority. `name` has `DNS:HOST` or `IP:ADDRESS`."""
    file = OPTIONS.work / f"{name.split(':')[1]}-{days}.pem"
    script = """cd "$0"; new='openssl req -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes'
[ -e ca.pem ] || $new -x509 -subj /CN=lab -addext keyUsage=keyCertSign -keyout ca.key -out ca.pem
$new -subj /CN=site -addext "subjectAltName=$1" -keyout "$3" -out "$3.csr"
openssl x509 -req -in "$3.csr" -CA ca.pem -CAkey ca.key -copy_extensions copy -days "$2" >>"$3"
"""
    run("sh", "-ec", script, str(OPTIONS.work), name, str(days), str(file))
    return Path(file)


def acme_authority(address: str, resolver: str = "") -> tuple[str, ssl.SSLContext]:
    """Starts Pebble, and returns its directory and a client that trusts only its root.

    It validates names at port 80 of the address that `resolver` gives. Without one, it signs any name unchecked.
    """
    key = str(certificate(f"IP:{address}"))
    listeners = {"listenAddress": f"{address}:14000", "managementListenAddress": f"{address}:15000"}
    (settings := OPTIONS.work / "pebble.json").write_text(
        json.dumps({"pebble": {**listeners, "httpPort": 80, "certificate": key, "privateKey": key}})
    )
    variables = f"PEBBLE_VA_ALWAYS_VALID={not resolver:d}", "PEBBLE_VA_NOSLEEP=1", "PEBBLE_WFE_NONCEREJECT=0"
    flags = ["-config", str(settings), *(["-dnsserver", f"{resolver}:53"] if resolver else [])]
    internet().spawn("pebble", "env", *variables, "pebble", *flags)
    fetch = f"curl -sf --noproxy '*' --cacert {OPTIONS.work}/ca.pem https://{address}:15000/roots/0"
    until("Pebble answers", lambda: internet().sh(fetch))
    return f"https://{address}:14000/dir", ssl.create_default_context(cadata=internet().sh(fetch))
