"""Imports a file or a frame through a node, which detects and reads it with the code of `docent import`."""

import base64
import csv
import gzip
import importlib
import io
import shutil
import sys
import time
from bisect import bisect_right
from collections import Counter
from collections.abc import Iterator
from contextlib import suppress
from dataclasses import dataclass, field
from itertools import chain
from pathlib import Path
from typing import IO, Any

import msgspec

from . import types
from ._errors import ApiError
from ._frames import DataFrame, FrameReader, open_rows
from ._reports import ImportReport, RejectedRow
from ._transport import ApiRequest, Deadline, Transport
from ._values import MAX_EXACT_FLOAT, to_json

# The most that one request carries, and the most text that a node takes out of a compressed file.
_MAX_CHUNK_BYTES = 4 << 20
_MAX_WHOLE_FILE_BYTES = 32 << 20
_ATTEMPT_TIMEOUT_S = 120.0
_ROWS_PER_SLICE = 10_000
_MAX_REJECTED_ROWS = 100_000
_GZIP_MAGIC = b"\x1f\x8b"
_ZSTD_MAGIC = b"\x28\xb5\x2f\xfd"
_ZSTD_MODULE = "compression.zstd" if sys.version_info >= (3, 14) else "backports.zstd"
# Docent's own exports have these columns as times, but their JSON keys hold numbers.
_EXPORTED_TIME_COLUMNS = ("published_ms", "available_from_ms", "expires_ms", "last_erased_ms")


@dataclass
class UploadSource:
    """The bytes that an upload sends.

    Attributes:
        row_lines: For a frame, the line on which each row starts.
        options: What is known about the text without detecting it.
    """

    name: str
    modified_ms: int
    content: IO[bytes]
    row_lines: list[int] | None = None
    options: types.UploadOptions = field(default_factory=lambda: types.UploadOptions())

    @classmethod
    def from_file(cls, path: Path, file: IO[bytes], scratch: IO[bytes]) -> "UploadSource":
        """Returns the open file or, if a node could not read it in chunks, its text in `scratch`."""
        magic = file.read(4)
        file.seek(0)
        content = scratch
        if magic.startswith(_GZIP_MAGIC):
            shutil.copyfileobj(gzip.open(file), scratch)
        elif magic == b"PAR1":
            _write_parquet_rows(file, scratch)
        else:
            content = file
        if magic == _ZSTD_MAGIC:
            # Without the module, the node unpacks a small file and refuses a large one.
            with suppress(ModuleNotFoundError):
                shutil.copyfileobj(importlib.import_module(_ZSTD_MODULE).open(file), scratch)
                content = scratch
        return cls(path.name, path.stat().st_mtime_ns // 1_000_000, content)

    @classmethod
    def from_frame(cls, frame: DataFrame, scratch: IO[bytes]) -> "UploadSource":
        """Writes a frame to `scratch`: as CSV, in which a shop's export is recognized, unless it has nested cells."""
        reader = _open_frame(frame)
        options: types.UploadOptions = {"format": "csv", "delimiter": ","}
        row_lines = _write_csv(reader, scratch)
        if row_lines is None:
            scratch.seek(0)
            scratch.truncate()
            _write_json_lines(reader, scratch)
            options = {"format": "jsonl"}
            row_lines = list(range(1, reader.row_count + 1))
        return cls("data frame", time.time_ns() // 1_000_000, scratch, row_lines, options)

    def size_bytes(self) -> int:
        return self.content.seek(0, io.SEEK_END)

    def read_base64(self, offset: int, length: int) -> str:
        self.content.seek(offset)
        return base64.b64encode(self.content.read(length)).decode()

    def compress(self) -> bool:
        """Compresses the content, and returns true if it then fits into one request."""
        if self.size_bytes() > _MAX_WHOLE_FILE_BYTES:
            return False
        self.content.seek(0)
        self.content = io.BytesIO(gzip.compress(self.content.read()))
        return self.size_bytes() <= _MAX_CHUNK_BYTES

    def describe(self, options: types.UploadOptions) -> types.UploadRequest:
        return {
            "file": {"name": self.name, "size_bytes": self.size_bytes(), "modified_ms": self.modified_ms},
            "data": self.read_base64(0, _MAX_CHUNK_BYTES),
            "options": self.options | options,
        }

    def to_rejected_row(self, rejected: types.RejectedLine) -> RejectedRow:
        row = rejected["line"] if self.row_lines is None else bisect_right(self.row_lines, rejected["line"]) - 1
        return RejectedRow(row, ApiError(rejected["message"], kind="invalid", field=rejected.get("field")))


@dataclass(frozen=True)
class Uploader:
    """Sends the requests of an upload, each of which is retried for `timeout_s`."""

    transport: Transport
    timeout_s: float

    async def upload(self, source: UploadSource, options: types.UploadOptions) -> ImportReport:
        preview = await self._preview(source, options)
        if "kind" not in options and not preview.get("problem") and (reason := preview.get("skip_reason")):
            raise ApiError(f"{reason}; give its `kind` to import it all the same", kind="invalid", field="file")

        progress: types.UploadProgress = await self._post("start", source.describe(options))
        report = ImportReport(content=preview.get("content"), number=progress.get("import"))
        report.notes = preview["notes"] + progress["notes"]
        while chunk := progress.get("next"):
            data = source.read_base64(chunk["offset"], chunk["length"])
            progress = await self._post("upload", {"cursor": chunk["cursor"], "data": data})
            report.notes += progress["notes"]
            report.rejected += map(source.to_rejected_row, progress["rejected"])
            if len(report.rejected) > _MAX_REJECTED_ROWS:
                last = report.rejected[-1]
                message = f"stopped after {len(report.rejected):,} invalid rows; row {last.row}: {last.error}"
                raise ApiError(message, kind="invalid", field=last.error.field)

        if orders := progress.get("orders"):
            report.orders = orders["sums"]
        counts = progress["counts"]
        report.accepted = counts["accepted"]
        report.duplicate = counts["duplicate"]
        report.not_collected = counts["not_collected"]
        report.erased = counts["deleted"]
        report.expired = counts["expired"]
        report.warnings = Counter({warning["message"]: warning["count"] for warning in progress["warnings"]})
        return report

    async def _preview(self, source: UploadSource, options: types.UploadOptions) -> Any:
        try:
            return await self._post("preview", source.describe(options))
        except ApiError as error:
            is_needed_whole = error.field == "file.size_bytes"
            if not (is_needed_whole and await self.transport.io.call_blocking(source.compress)):
                raise
        return await self._post("preview", source.describe(options))

    async def _post(self, step: str, body: object) -> Any:
        target = f"/v1/imports:{step}"
        request = ApiRequest("POST", target, msgspec.json.encode(body), attempt_timeout_s=_ATTEMPT_TIMEOUT_S)
        return (await self.transport.send(request, Deadline(self.timeout_s))).json()


def _open_frame(frame: DataFrame) -> FrameReader:
    reader = open_rows(frame, None) if hasattr(frame, "columns") else None
    if not isinstance(reader, FrameReader):
        raise TypeError(f"expected a pandas or polars DataFrame, not {type(frame).__name__}")
    reader.widen_floats()
    return reader


def _write_parquet_rows(file: IO[bytes], output: IO[bytes]) -> None:
    try:
        import polars
    except ModuleNotFoundError:
        raise ModuleNotFoundError("Parquet needs polars; install it, or pass a frame to `import_frame`") from None
    _write_json_lines(_open_frame(polars.read_parquet(file)), output)


def _write_json_lines(frame: FrameReader, output: IO[bytes]) -> None:
    names = frame.names
    for row in _read_rows(frame):
        output.write(msgspec.json.encode(dict(zip(names, row, strict=True))) + b"\n")


def _write_csv(frame: FrameReader, output: IO[bytes]) -> list[int] | None:
    """Returns the line on which each row starts, or `None` as soon as a cell is a list or a dictionary."""
    text = io.StringIO()
    writer = csv.writer(text)
    start_lines = [1]
    for row in chain([frame.names], _read_rows(frame)):
        if not {list, dict}.isdisjoint(map(type, row)):
            return None
        writer.writerow(row)
        output.write(text.getvalue().encode())
        start_lines.append(start_lines[-1] + text.getvalue().count("\n"))
        text.seek(0)
        text.truncate()
    return start_lines[1:-1]


def _read_rows(frame: FrameReader) -> Iterator[tuple[Any, ...]]:
    for start in range(0, frame.row_count, _ROWS_PER_SLICE):
        rows = slice(start, start + _ROWS_PER_SLICE)
        yield from zip(*(_read_column(frame, name, rows) for name in frame.names), strict=True)


def _read_column(frame: FrameReader, name: str, rows: slice) -> list[Any]:
    if name in _EXPORTED_TIME_COLUMNS and (times := frame.milliseconds(name, rows)) is not None:
        return times
    try:
        return [cell if type(cell) in (str, int) else _to_cell(cell) for cell in frame.cells(name, rows)]
    except ValueError as error:
        raise ValueError(f"the column {name!r} cannot be imported: {error}") from None


def _to_cell(cell: object) -> Any:
    value = to_json(cell)
    # pandas turns a column of integers into floats as soon as one is missing, but the id 42 must stay `42`.
    if isinstance(value, float) and value.is_integer() and abs(value) < MAX_EXACT_FLOAT:
        return int(value)
    return value
