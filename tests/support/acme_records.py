"""Records with real certificates, and damaged copies of them."""

from datetime import UTC, datetime, timedelta

from tests.support.certificates import make_certificate

from kubevip_acme._config import LETS_ENCRYPT
from kubevip_acme._records import Record


def issue(name, *, age_days=1, days=90):
    """Return a record whose chain has two intermediate CAs."""
    upper = make_certificate("upper", issuer=make_certificate("root", is_ca=True), is_ca=True)
    lower = make_certificate("lower", issuer=upper, is_ca=True)
    first = datetime.now(UTC).replace(microsecond=0) - timedelta(days=age_days, minutes=1)
    last = first + timedelta(days=days)
    leaf = make_certificate(name, name, issuer=lower, first=first, last=last)
    pem = leaf.pem + lower.pem + upper.pem + leaf.key_pem()
    return Record(LETS_ENCRYPT, name, pem.decode(), first.timestamp(), last.timestamp())


def damage(record, part):
    """Change one character of the PEM."""
    pem = record.pem
    ends = [index for index in range(len(pem)) if pem.startswith("-----END CERTIFICATE", index)]
    if part == "key":  # its secret part
        at = pem.index("PRIVATE KEY-----") + 77
    elif part == "marker":
        at = ends[-1] + 6
    else:
        at = ends[["signature", "second signature", "last signature"].index(part)] - 20
        at -= pem[at] == "\n"
    return record._replace(pem=pem[:at] + ("B" if pem[at] == "A" else "A") + pem[at + 1 :])
