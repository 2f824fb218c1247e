"""Accepts a machine configuration or a secrets bundle in place of an EncryptionConfiguration."""

from __future__ import annotations

from etcd_dr.domain.nodes.encryption import EncryptionKeyFormat
from etcd_dr.domain.talos.config_documents import Document, SopsEncryptedError
from etcd_dr.domain.talos.secrets import read_encryption_config
from etcd_dr.errors import ConfigError


class TalosEncryptionKeyFormat(EncryptionKeyFormat):
    def derive_config(self, body: bytes, subject: str) -> Document | None:
        try:
            return read_encryption_config(body)
        except SopsEncryptedError as error:
            next_step = "Decrypt the file with `sops --decrypt`."
            raise ConfigError(str(error), subject=subject, next_step=next_step) from None
        except ValueError:
            return None


IMPLEMENTATION = TalosEncryptionKeyFormat()
