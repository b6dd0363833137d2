"""Certificates and keys in PEM form (RFC 7468) or in DER, as people save them.

As in OpenSSL, a block is switched off by anything that stands before its BEGIN (get_name in
crypto/pem/pem_lib.c). Every other block counts, or the file is refused. What nobody does on purpose
switches nothing off: a byte order mark, UTF-16, a missing newline between blocks, or the
indentation of a whole text. The other clients and the daemon read files in the same way
(crates/distrilock-client/src/tls/pem.rs), and share the tests.
"""

from __future__ import annotations

import binascii
import os
import re
import shlex
import ssl
import textwrap
from typing import List, NamedTuple, Optional, Tuple, Union

from . import _binary
from ._errors import ConnectError

Path = Union[str, "os.PathLike[str]"]

_BEGIN, _END, _DASHES = b"-----BEGIN ", b"-----END ", b"-----"
_CERTIFICATES = ("CERTIFICATE", "X509 CERTIFICATE")
_KEYS = ("PRIVATE KEY", "RSA PRIVATE KEY", "EC PRIVATE KEY")
_ANEW = "copy the file anew"

_PASSPHRASE = (
    "a key with a passphrase, which nobody can type in here; openssl pkey -in FILE -out NEW writes it without one"
)
_REQUEST = "a request for a certificate, which an authority has to sign"

#: The markers of a certificate are damaged if its base64 is outside of them.
_STRAY = re.compile(rb"^[ \t]*MI[A-Za-z0-9+/=]{22,}[ \t]*$", re.MULTILINE)
#: Variables and YAML have line ends written out.
_SPACE = re.compile(rb"\\[nr]|\s")
_NO_BASE64 = re.compile(rb"(?!\\[nr])[^A-Za-z0-9+/=\s]")
_BYTE_ORDER_MARK = re.compile(rb"\xef\xbb\xbf|\xff\xfe|\xfe\xff")
#: What stands before BEGIN in a text that was copied out of YAML, a program or a variable.
_PASTED = re.compile(rb"""[ \t]*(\w+=)?["']?|[^#]*\\[nr]""")
#: An END marker, and the text up to a BEGIN on the same line.
_JOINT = re.compile(rb"-----END [^\n-]*-----(?=((?:(?!-----END ).)*?)-----BEGIN )")
#: What a shell or a program puts between two blocks on one line.
_SEPARATOR = re.compile(rb"""(.*\\[nr])?[ \t"',]*(\w+=["']?)?""")


class _DamagedError(Exception):
    """A part of a file would be ignored."""

    def __init__(self, at: int, why: str) -> None:
        super().__init__(why)
        self.at = at


class Contents(NamedTuple):
    """What a file has, each in PEM form as OpenSSL wants it."""

    certificates: List[str]
    keys: List[str]
    #: What else there is, for messages.
    others: List[str]


def read(path: Path, wanted: str) -> Contents:
    """Reads a file that has to have a certificate or a key. In an error, the command that helps names
    the file."""
    try:
        return _read(path, wanted)
    except ConnectError as error:
        raise ConnectError(str(error).replace(" FILE ", f" {shlex.quote(os.fspath(path))} ")) from None


def _read(path: Path, wanted: str) -> Contents:
    with open(path, "rb") as file:
        data = file.read()
    if _binary.is_binary(data):
        try:
            data = _binary.text_of(data)
        except ValueError as error:
            raise ConnectError(f"{os.fspath(path)} has no {wanted} in PEM form, but {error}") from None
    # PEM is ASCII, and UTF-16 puts a zero beside each of its characters.
    text = _switched_on(re.sub(rb"\r\n?", b"\n", data.replace(b"\0", b"")))
    contents = Contents([], [], [])
    at = 0
    missing = f"{os.fspath(path)} has no {wanted} in PEM form (-----BEGIN ...-----)"
    try:
        while True:
            block, at = _next_block(text, at)
            if not block:
                break
            _take(contents, *block)
    except _DamagedError as error:
        line = text.count(b"\n", 0, error.at) + 1
        whose = f"{os.fspath(path)} cannot be used" if any(contents) else missing
        raise ConnectError(f"{whose}: line {line}: {error}") from None
    if not (contents.certificates if wanted == "certificate" else contents.keys):
        kinds = (contents.others[:1], contents.certificates and ["a certificate"], contents.keys and ["a key"])
        found = next((kind[0] for kind in kinds if kind), None)
        raise ConnectError(missing + (f", but {found}" if found else "" if data else ": it is empty"))
    return contents


def _switched_on(text: bytes) -> bytes:
    """Empties the lines of blocks that are switched off. An indented block counts only if all of
    its kind are indented."""
    lines = _lines(_BYTE_ORDER_MARK.sub(b"", text))
    unindented = {_kind(line) for line in lines if line.startswith(_BEGIN)}
    is_off = False
    for number, line in enumerate(lines):
        lead, begin, _ = line.partition(_BEGIN)
        if not begin:
            if is_off:
                lines[number], is_off = line[-1:], _END not in line
            continue
        is_joined = lead.startswith(_END) or not is_off and _END in lead
        is_pasted = bool(_PASTED.fullmatch(lead)) and _kind(line) not in unindented
        # A block that is quoted from a mail is refused for its body.
        is_quoted = [each[:1] for each in lines[number : number + 2]] == [b">", b">"]
        is_off = bool(lead) and not (is_joined or is_pasted or is_quoted)
        if is_off:
            lines[number], is_off = line[-1:], line.rfind(_END) < line.rfind(_BEGIN)
    return b"".join(lines).replace(b"\r", b"")[:-1]


def _lines(text: bytes) -> List[bytes]:
    """The lines, each with its end. Where `cat` has put a block that is switched off behind an END
    marker, the line is cut in two, and the first part ends with CR."""
    cut = _JOINT.sub(lambda joint: joint[0] if _SEPARATOR.fullmatch(joint[1]) else joint[0] + b"\r", text + b"\n")
    return cut.splitlines(keepends=True)


def _kind(line: bytes) -> bytes:
    """The last word of a label: CERTIFICATE, KEY and so on."""
    return line.partition(_BEGIN)[2].partition(b"-")[0].strip().rpartition(b" ")[2].upper()


def _next_block(text: bytes, at: int) -> Tuple[Optional[Tuple[str, bytes, int]], int]:
    """The label and the body of the next block and where the body begins, and where to go on."""
    begin = text.find(_BEGIN, at)
    stray = _STRAY.search(text, at, len(text) if begin < 0 else begin)
    if stray:
        why = "this line belongs to nothing, since no line before it is -----BEGIN ...----- with five dashes each"
        raise _DamagedError(stray.start(), why)
    if begin < 0:
        return None, at
    label, body_at = _label(text, begin + len(_BEGIN))
    if label is None:
        raise _DamagedError(begin, f"what begins here has no ----- at the end of its line; {_ANEW}")
    end = text.find(_DASHES, body_at)
    if end < 0 or not text.startswith(_END, end):
        raise _DamagedError(begin, f"what begins here has no -----END; {_ANEW}")
    ended, after = _label(text, end + len(_END))
    if ended != label:
        raise _DamagedError(begin, f"what begins here has no -----END of its own; {_ANEW}")
    return (label, text[body_at:end], body_at), after


def _label(text: bytes, at: int) -> Tuple[Optional[str], int]:
    end = text.find(_DASHES, at)
    label = text[at : max(end, at)]
    if end < 0 or b"\n" in label:
        return None, at
    return label.decode("utf-8", "replace").strip().upper(), end + len(_DASHES)


def _take(contents: Contents, label: str, body: bytes, at: int) -> None:
    if label in _CERTIFICATES:
        contents.certificates.append(_clean("CERTIFICATE", body, at))
    elif label == "ENCRYPTED PRIVATE KEY" or label in _KEYS and b"ENCRYPTED" in body:
        contents.others.append(_PASSPHRASE)
    elif label in _KEYS:
        contents.keys.append(_clean(label, body, at))
    elif label in ("CERTIFICATE REQUEST", "NEW CERTIFICATE REQUEST"):
        contents.others.append(_REQUEST)
    elif label == "X509 CRL":
        contents.others.append("a revocation list")
    elif label == "TRUSTED CERTIFICATE":
        why = "a certificate with trust settings of OpenSSL, which do not count here; openssl x509 -in FILE -out NEW "
        raise _DamagedError(at, f"{why}writes it without them")
    elif label in ("PKCS7", "CMS"):
        why = "certificates in PKCS #7 form; openssl pkcs7 -print_certs -in FILE -out NEW writes them in PEM form"
        raise _DamagedError(at, why)
    elif any(word in label for word in ("CERT", "CRL", "X509")):
        why = f"BEGIN {ascii(label)[1:-1]} says nothing that is known here; CERTIFICATE and X509 CRL are known"
        raise _DamagedError(at, why)


def _clean(label: str, body: bytes, at: int) -> str:
    """A block as OpenSSL reads it, if it is one whole structure."""
    wrong = _NO_BASE64.search(body)
    if wrong:
        raise _DamagedError(at + wrong.start(), f'"{ascii(wrong[0])[2:-1]}" is no character of base64; {_ANEW}')
    text = _SPACE.sub(b"", body).rstrip(b"=")
    text += b"=" * (-len(text) % 4)
    try:
        der = binascii.a2b_base64(text)
    except binascii.Error:
        der = b""
    if not der or b"=" in text.rstrip(b"="):
        raise _DamagedError(at, f"what begins here is incomplete or damaged; {_ANEW}")
    if label == "CERTIFICATE" and [whole for _, _, whole in _binary.elements(der)] != [der]:
        raise _DamagedError(at, f"what begins here is damaged: its length is wrong; {_ANEW}")
    lines = "\n".join(textwrap.wrap(text.decode(), 64))
    return f"-----BEGIN {label}-----\n{lines}\n-----END {label}-----\n"


def context(ca: Optional[Path], cert: Optional[Path], key: Optional[Path]) -> ssl.SSLContext:
    """The TLS settings: the server's certificate must match its host, and of an authority in
    `ca`, or without it, of one that the system knows."""
    context = ssl.create_default_context(cadata="".join(read(ca, "certificate").certificates) if ca else None)
    named = os.environ.get("SSL_CERT_FILE")
    if not ca and named and os.path.isfile(named):
        # OpenSSL leaves out what it cannot read; a file that somebody names counts whole.
        context.load_verify_locations(cadata="".join(read(named, "certificate").certificates))
    context.minimum_version = ssl.TLSVersion.TLSv1_2
    if cert:
        chain = read(cert, "certificate").certificates
        _load_chain(context, "".join([*chain, read(key or cert, "key").keys[0]]), cert, key)
    return context


def _load_chain(context: ssl.SSLContext, text: str, cert: Path, key: Optional[Path]) -> None:
    """ssl reads a certificate and its key only from files. This one is never on a disk."""
    if not hasattr(os, "memfd_create") or not os.path.isdir("/proc/self/fd"):
        context.load_cert_chain(cert, key)
        return
    with open(os.memfd_create("distrilock"), "w", encoding="ascii") as file:
        file.write(text)
        file.flush()
        context.load_cert_chain(f"/proc/self/fd/{file.fileno()}")


#: What OpenSSL says of a server's certificate (X509_verify_cert_error_string(3)), and what to do.
_REMEDIES = {
    9: "check the clock of this host",
    10: "renew it, or check the clock of this host",
    26: "make one for servers, as distrilock cert host DIR HOST does",
    62: "connect to a name that is in the certificate, or make one for this name",
    64: "connect to a name that is in the certificate, or make one for this address",
}

#: What a server says of the client's certificate (RFC 8446, section 6.2), and what to do.
_ALERTS = {
    "CERTIFICATE_REQUIRED": "it serves only clients with a certificate; name yours with cert= and key=; "
    "for a token alone, start the daemon with --tls-client-auth optional",
    "UNKNOWN_CA": "use one of an authority that the daemon knows (its --tls-client-ca)",
    "CERTIFICATE_EXPIRED": "renew it, or check the clocks of both hosts",
    "CERTIFICATE_REVOKED": (
        "it has been revoked; if this client still needs access, ask the daemon's administrator for a new certificate"
    ),
    "UNSUPPORTED_CERTIFICATE": (
        "it is not for clients (extendedKeyUsage=clientAuth); distrilock cert client DIR NAME makes one"
    ),
    "BAD_CERTIFICATE": "the daemon's log says why",
    "CERTIFICATE_UNKNOWN": "the daemon's log says why",
    "DECRYPT_ERROR": "the daemon's log says why",
    "ACCESS_DENIED": "the daemon's log says why",
}


def explain(error: ssl.SSLError) -> str:
    """What is wrong between client and server, and what to do."""
    if isinstance(error, ssl.SSLCertVerificationError):
        remedy = _REMEDIES.get(error.verify_code, "name its authority with ca= or $DISTRILOCK_CA")
        return f"its certificate is not trusted: {error.verify_message}; {remedy}"
    reason = (getattr(error, "reason", None) or str(error)).upper().replace(" ", "_")
    alert = next((alert for alert in _ALERTS if alert in reason), None)
    if alert == "CERTIFICATE_REQUIRED":
        return _ALERTS[alert]
    if alert:
        return f"it does not accept this client's certificate ({alert.lower().replace('_', ' ')}): {_ALERTS[alert]}"
    if "KEY_VALUES_MISMATCH" in reason:
        return "the key is of another certificate: name the one that belongs to cert= with key="
    return f"no TLS: {reason}; check the address: distrilockd has port 40800 for tcp:// and 40802 for tls://"
