"""Pack coincurve.py as the wheel that constraints.txt offers to pip. Run this after a change, and commit the wheel.

The wheel has the version that libp2p pins, so pip keeps an installed coincurve. Its tag fits Python 3.14 and later,
and ranks below that of any compiled wheel, so pip takes it only in place of the source archive, whose build fails.
"""

import base64
import hashlib
import io
import zipfile
from pathlib import Path

FOLDER = Path(__file__).resolve().parent
VERSION = "21.0.0"
TAG = "py314-none-any"
WHEEL = FOLDER / f"coincurve-{VERSION}-{TAG}.whl"
METADATA = f"""\
Metadata-Version: 2.1
Name: coincurve
Version: {VERSION}
Summary: bflnode's stand-in for coincurve, which refuses all secp256k1 keys
"""


def wheel_content() -> bytes:
    """The wheel, uncompressed and without dates, so that the same source always gives the same bytes."""
    info = f"coincurve-{VERSION}.dist-info"
    files = {
        "coincurve.py": (FOLDER / "coincurve.py").read_bytes(),
        f"{info}/METADATA": METADATA.encode(),
        f"{info}/WHEEL": f"Wheel-Version: 1.0\nGenerator: bflnode\nRoot-Is-Purelib: true\nTag: {TAG}\n".encode(),
    }
    record = [f"{name},sha256={_digest(content)},{len(content)}\n" for name, content in files.items()]
    files[f"{info}/RECORD"] = "".join([*record, f"{info}/RECORD,,\n"]).encode()
    buffer = io.BytesIO()
    with zipfile.ZipFile(buffer, "w") as wheel:
        for name, content in files.items():
            entry = zipfile.ZipInfo(name)
            entry.external_attr = 0o100644 << 16  # a regular file that all can read
            wheel.writestr(entry, content)
    return buffer.getvalue()


def _digest(content: bytes) -> str:
    return base64.urlsafe_b64encode(hashlib.sha256(content).digest()).decode().rstrip("=")


if __name__ == "__main__":
    WHEEL.write_bytes(wheel_content())
