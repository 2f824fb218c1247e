"""SHA-256 digests. The text form includes the algorithm, so it cannot be confused with another kind of hash."""

from __future__ import annotations

import re
from dataclasses import dataclass
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from pydantic import GetCoreSchemaHandler
    from pydantic_core import CoreSchema

_HEX_SHA256 = re.compile(r"[0-9a-f]{64}")


@dataclass(frozen=True, slots=True, kw_only=True)
class Digest:
    """A SHA-256 digest, written as `sha256:<64 lowercase hex digits>`."""

    algorithm: str = "sha256"
    hex: str

    def __str__(self) -> str:
        return f"{self.algorithm}:{self.hex}"

    @classmethod
    def parse(cls, text: str) -> Digest:
        algorithm, separator, digits = text.partition(":")
        if not separator or algorithm != "sha256" or not _HEX_SHA256.fullmatch(digits):
            raise ValueError(f"is not a valid SHA-256 digest: {text[:80]!r}")
        return cls(hex=digits)

    @classmethod
    def of_sha256(cls, raw: bytes) -> Digest:
        if len(raw) != 32:
            raise ValueError(f"a SHA-256 digest must be 32 bytes long, got {len(raw)}")
        return cls(hex=raw.hex())

    @classmethod
    def __get_pydantic_core_schema__(cls, source: type, handler: GetCoreSchemaHandler) -> CoreSchema:
        from pydantic_core import core_schema  # noqa: PLC0415 - `snapshot status` uses digests without pydantic

        return core_schema.no_info_plain_validator_function(
            cls._validate, serialization=core_schema.to_string_ser_schema(when_used="always")
        )

    @classmethod
    def _validate(cls, value: object) -> Digest:
        return value if isinstance(value, Digest) else cls.parse(str(value))
