"""Certificates and keys that are not text: what a file is, by its structure (X.690)."""

from __future__ import annotations

import base64
from typing import Iterator, Tuple

_INTEGER, _BIT_STRING, _OCTET_STRING, _OBJECT_IDENTIFIER, _SEQUENCE, _VERSION = 2, 3, 4, 6, 0x30, 0xA0
_TIMES = 0x17, 0x18

#: How Java's key stores begin: JKS and JCEKS.
_JAVA_MAGIC = b"\xfe\xed\xfe\xed", b"\xce\xce\xce\xce"

_JAVA = (
    "a key store of Java; keytool -importkeystore -srckeystore FILE -destkeystore NEW -deststoretype pkcs12 makes a "
    "PKCS #12 file of it, and openssl pkcs12 -in NEW -nodes -out PEM a text"
)
_PKCS_12 = "certificates and keys in PKCS #12 form (.pfx, .p12); openssl pkcs12 -in FILE -nodes -out NEW writes them in PEM form"
_PKCS_7 = (
    "certificates in PKCS #7 form (.p7b); openssl pkcs7 -inform DER -print_certs -in FILE -out NEW writes them in PEM "
    "form"
)
_UNKNOWN = "binary data that is damaged, or neither a certificate nor a key"


def elements(der: bytes) -> Iterator[Tuple[int, bytes, bytes]]:
    """The tag, the contents and the whole encoding of each element, up to the first damaged one."""
    while len(der) >= 2:
        head, length = 2, der[1]
        if length >= 0x80:
            head += length - 0x80
            length = int.from_bytes(der[2:head], "big")
        if head > 6 or len(der) < head + length:
            return
        yield der[0], der[head : head + length], der[: head + length]
        der = der[head + length :]


def is_binary(data: bytes) -> bool:
    """Whether a file is binary."""
    if data[:4] in _JAVA_MAGIC:
        return True
    # The tag of a sequence is "0" in ASCII, but no text continues with these bytes.
    return len(data) > 2 and data[0] == _SEQUENCE and (data[1] >= 0x80 or data[2] == _INTEGER)


def text_of(data: bytes) -> bytes:
    """The same in PEM form. A ValueError says what else it is, and what to do."""
    text, rest = b"", data
    while is_binary(rest):
        label = _label(rest)
        whole = next((whole for _, _, whole in elements(rest)), None)
        if not whole:
            raise ValueError(_UNKNOWN)
        text += b"-----BEGIN %s-----\n%s-----END %s-----\n" % (label, base64.encodebytes(whole), label)
        rest = rest[len(whole) :]
    if rest.strip():
        raise ValueError(
            "text and binary data that were joined; openssl x509 -inform DER -in PART -out NEW makes text of a "
            "binary part, which you can then join with the rest"
        )
    return text


def _label(data: bytes) -> bytes:
    """The PEM label of the first element, judged by the tags of its parts."""
    if data[0] != _SEQUENCE:
        raise ValueError(_JAVA)
    if data[1] == 0x80:  # In BER, a length may be left open.
        raise ValueError(_PKCS_12 if data[2] == _INTEGER else _PKCS_7)
    parts = [part for _, content, _ in list(elements(data))[:1] for part in elements(content)]
    tags = tuple(tag for tag, _, _ in parts[:3])
    if tags == (_SEQUENCE, _SEQUENCE, _BIT_STRING):
        # It is signed. After the algorithm and the issuer, a certificate has its validity and a
        # revocation list a time (RFC 5280).
        fields = [tag for tag, _, _ in elements(parts[0][1]) if tag not in (_VERSION, _INTEGER)]
        third = fields[2] if len(fields) > 2 else None
        if third == _SEQUENCE:
            return b"CERTIFICATE"
        return b"X509 CRL" if third in _TIMES else b"CERTIFICATE REQUEST"
    if tags[:2] == (_INTEGER, _SEQUENCE) and parts[0][1] == b"\3":
        raise ValueError(_PKCS_12)
    if tags[:1] == (_OBJECT_IDENTIFIER,):
        raise ValueError(_PKCS_7)
    labels = {
        (_INTEGER, _SEQUENCE, _OCTET_STRING): b"PRIVATE KEY",
        (_INTEGER, _INTEGER, _INTEGER): b"RSA PRIVATE KEY",
        (_SEQUENCE, _OCTET_STRING): b"ENCRYPTED PRIVATE KEY",
    }
    label = b"EC PRIVATE KEY" if tags[:2] == (_INTEGER, _OCTET_STRING) else labels.get(tags)
    if label is None:
        raise ValueError(_UNKNOWN)
    return label
