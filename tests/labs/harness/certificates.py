"""The lab's own certificate authority."""

from pathlib import Path

from harness.checks import run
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
