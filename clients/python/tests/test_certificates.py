"""Certificate files as people save them."""

from __future__ import annotations

import base64
import json
import ssl
import tempfile
import textwrap
import unittest
from contextlib import suppress
from pathlib import Path
from typing import Any, Dict, Union

import distrilock
from distrilock import _certificates

TLS = Path(__file__).parent / "tls"


def read(data: bytes) -> Union[_certificates.Contents, str]:
    """What is in such a file, or why it is refused."""
    with tempfile.TemporaryDirectory() as folder:
        path = Path(folder) / "file"
        path.write_bytes(data)
        try:
            return _certificates.read(path, "certificate")
        except distrilock.ConnectError as error:
            return str(error)


class CertificatesTest(unittest.TestCase):
    def test_a_file_counts_whole_or_is_refused(self) -> None:
        """Whatever editors and `cat` do to a file, all of it counts, or it is refused. The daemon and
        the other clients have the same cases (crates/distrilock-client/src/tls/pem.rs)."""
        self.check("forms.json")

    def test_der_is_read_and_other_forms_are_refused(self) -> None:
        """Files in DER are read, and those of other kinds are refused with the command that helps."""
        self.check("other-forms.json")

    def test_a_block_that_is_switched_off_does_not_count(self) -> None:
        """A block that is commented out or indented does not count."""
        self.check("switched-off.json")

    def test_switched_off_as_in_openssl(self) -> None:
        """OpenSSL finds as many authorities in each of these files, with real certificates."""
        forms: Dict[str, Any] = json.loads((TLS / "switched-off.json").read_text("utf-8"))
        a, b = ((TLS / name).read_text().split("-----")[2].strip() for name in ("ca.pem", "server.pem"))
        parts = {**forms["parts"], "a": a, "b": b}
        parts.update(commented_b=textwrap.indent(b, "# "), indented_b=textwrap.indent(b, "  "))
        for case in forms["cases"]:
            with self.subTest(case["name"]), tempfile.NamedTemporaryFile() as file:
                file.write(case["file"].format(**parts).replace("\n", case.get("newline", "\n")).encode())
                file.flush()
                context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
                with suppress(ssl.SSLError):
                    context.load_verify_locations(file.name)
                self.assertEqual(context.cert_store_stats()["x509"], len(case.get("has", "")))

    def check(self, name: str) -> None:
        forms: Dict[str, Any] = json.loads((TLS / name).read_text("utf-8"))
        for case in forms["cases"]:
            text = case.get("file", "")
            for name, part in forms["parts"].items():
                text = text.replace("{" + name + "}", part)
            text = text.replace("\n", case.get("newline", "\n"))
            binary = base64.b64decode(case.get("base64", ""))
            found = read(binary or text.encode(case.get("encoding", "utf-8")))
            with self.subTest(case["name"]):
                if isinstance(found, str):
                    # In place of FILE, a command has the file's name, which is the first word.
                    self.assertIn(case.get("refused", "no refusal").replace("FILE", found.split()[0]), found)
                else:
                    # Each ends with the letter that it is called by.
                    certificates = [ssl.PEM_cert_to_DER_cert(block) for block in found.certificates]
                    self.assertEqual("".join(chr(certificate[-1]) for certificate in certificates), case.get("has"))

    def test_ssl_gets_every_authority_of_a_file(self) -> None:
        """ssl gets both authorities of a file that were joined without a newline, and a certificate
        with its key in a form that it does not read itself."""
        ca, client = (TLS / "ca.pem").read_bytes(), (TLS / "client.pem").read_bytes()
        with tempfile.TemporaryDirectory() as folder:
            both, own = Path(folder) / "both", Path(folder) / "own"
            both.write_bytes((TLS / "server.pem").read_bytes().strip() + b"\xef\xbb\xbf" + ca)
            own.write_bytes(client.decode().encode("utf-16"))
            with self.assertRaises(ssl.SSLError):
                ssl.create_default_context().load_cert_chain(own)
            context = _certificates.context(both, own, None)
            self.assertEqual(context.cert_store_stats()["x509"], 2)

    def test_errors_of_tls_are_explained(self) -> None:
        """What servers and OpenSSL say about certificates is explained, with what to do."""
        for reason, word in {
            "TLSV13_ALERT_CERTIFICATE_REQUIRED": "name yours with cert= and key=",
            "TLSV1_ALERT_UNKNOWN_CA": "its --tls-client-ca",
            "SSLV3_ALERT_UNSUPPORTED_CERTIFICATE": "clientAuth",
            "ssl/tls alert certificate expired": "renew it",
            "WRONG_VERSION_NUMBER": "check the address",
        }.items():
            error = ssl.SSLError(1, reason)
            self.assertIn(word, _certificates.explain(error))
        error = ssl.SSLCertVerificationError(1, "")
        error.verify_code, error.verify_message = 62, "Hostname mismatch"
        self.assertIn("Hostname mismatch; connect to a name", _certificates.explain(error))


if __name__ == "__main__":
    unittest.main()
