"""The base class of results that print as a table and convert to a data frame."""

import html
import unicodedata
from abc import ABC, abstractmethod
from collections.abc import Iterable
from typing import TYPE_CHECKING, Any

from ._frames import build_pandas_frame, build_polars_frame

if TYPE_CHECKING:
    import pandas
    import polars

_MAX_TERMINAL_CELL_LENGTH = 48


class TabularResult(ABC):
    """A result that prints as a table, in a terminal and in a notebook."""

    @abstractmethod
    def _frame_columns(self) -> dict[str, list[Any]]:
        """Returns the columns of the data frame."""

    @abstractmethod
    def _table_rows(self) -> list[tuple[str, ...]]:
        """Returns the header and the rows of the printed table."""

    @abstractmethod
    def _footer_lines(self) -> list[str]:
        """Returns the lines below the printed table."""

    def to_pandas(self) -> "pandas.DataFrame":
        """Returns a pandas frame. The documentation of this object's class describes its columns."""
        return build_pandas_frame(self._frame_columns())

    def to_polars(self) -> "polars.DataFrame":
        """Returns the same columns as `to_pandas`."""
        return build_polars_frame(self._frame_columns())

    def __repr__(self) -> str:
        rows = [[_shorten(_printable(cell)) for cell in row] for row in self._table_rows()]
        widths = [max(map(_terminal_width, column)) for column in zip(*rows, strict=True)]
        lines = []
        for row in rows:
            cells = [cell + " " * (width - _terminal_width(cell)) for cell, width in zip(row, widths, strict=True)]
            lines.append("  ".join(cells).rstrip())
        return "\n".join(lines + [_printable(line) for line in self._footer_lines()])

    def _repr_html_(self) -> str:
        """Returns the table that Jupyter shows."""
        rows = self._table_rows()
        header = "".join(_html_row("th", row) for row in rows[:1])
        body = "".join(_html_row("td", row) for row in rows[1:])
        footer = "<br>".join(map(html.escape, self._footer_lines()))
        # These classes keep Jupyter from typesetting the text between two dollar signs as a formula.
        table = f'<table class="tex2jax_ignore mathjax_ignore"><thead>{header}</thead><tbody>{body}</tbody></table>'
        return f"{table}<p>{footer}</p>"


def _html_row(tag: str, cells: Iterable[str]) -> str:
    html_cells = "".join(f'<{tag} style="text-align: left">{html.escape(cell)}</{tag}>' for cell in cells)
    return f"<tr>{html_cells}</tr>"


def _printable(text: str) -> str:
    """Replaces control characters, with which the title of an item could give commands to a terminal."""
    return "".join(character if character.isprintable() else " " for character in text)


def _shorten(text: str) -> str:
    return text if len(text) <= _MAX_TERMINAL_CELL_LENGTH else text[: _MAX_TERMINAL_CELL_LENGTH - 3] + "..."


def _terminal_width(text: str) -> int:
    spacing_characters = [character for character in text if not unicodedata.combining(character)]
    return sum(2 if unicodedata.east_asian_width(character) in "WF" else 1 for character in spacing_characters)
