"""A script that opens an Azure store and a GCS store, signs a download URL with each, and prints the URLs' hosts.

The tests of the image and the archive run this script to check that both SDKs are complete. It needs no network access.
"""

import json
from contextlib import closing
from pathlib import Path
from tempfile import TemporaryDirectory
from urllib.parse import urlsplit

from azure.identity import DefaultAzureCredential
from cryptography.hazmat.primitives.asymmetric import rsa
from cryptography.hazmat.primitives.serialization import Encoding, NoEncryption, PrivateFormat
from google_crc32c import implementation as crc32c_implementation

from etcd_dr.adapters.context import CancellationSwitch, NoEvents, SystemClock, SystemTokens
from etcd_dr.cli.progress import NoProgress
from etcd_dr.config.stores.argument import parse_store_url
from etcd_dr.ports.context import Context
from etcd_dr.wiring.stores import open_store


def write_service_account(path: Path) -> None:
    key = rsa.generate_private_key(public_exponent=65537, key_size=2048)
    account = {
        "type": "service_account",
        "client_email": "etcd-dr@example.invalid",
        "private_key": key.private_bytes(Encoding.PEM, PrivateFormat.PKCS8, NoEncryption()).decode(),
        "token_uri": "https://token.invalid",
    }
    path.write_text(json.dumps(account))


def main(directory: Path) -> None:
    assert crc32c_implementation == "c", "the Python fallback is too slow for snapshots"
    DefaultAzureCredential().close()
    (directory / "azure").write_text("a2V5")
    write_service_account(directory / "gcs")
    context = Context(SystemClock(), SystemTokens(), NoEvents(), NoProgress(), CancellationSwitch())
    for url in (
        f"az://backups?endpoint=https://azure.invalid&account=company&account_key_file={directory}/azure",
        f"gs://backups?endpoint=https://gcs.invalid&credentials_file={directory}/gcs",
    ):
        with closing(open_store(parse_store_url(url), context, None)) as store:
            print(urlsplit(store.presign("data", seconds=60).url).hostname)


if __name__ == "__main__":
    with TemporaryDirectory() as scratch:
        main(Path(scratch))
