"""Decodes the text that users give in files and pipes. It is UTF-8, with or without a byte-order mark."""


def decode_text(data: bytes | bytearray, first_line: int = 1, *, for_null: str = "remove it") -> str:
    """Decode one or more lines. Raises ValueError with the line and the remedy if they are no such text.

    first_line: the number of the first of these lines. Only line 1 can begin with a byte-order mark.
    for_null: the remedy for a null character that the user has intended.
    """
    try:
        text = data.decode("utf-8-sig" if first_line == 1 else "utf-8")
    except UnicodeDecodeError as error:
        before = error.object[: error.start]
        line, byte = first_line + before.count(b"\n"), len(before) - before.rfind(b"\n")
        raise ValueError(
            f"line {line:,} is not UTF-8: byte {byte:,} of it is 0x{error.object[error.start]:02x}, "
            "so save the text as UTF-8"
        ) from error
    # Without a byte-order mark, UTF-16 is often valid UTF-8. But each of its line ends has a zero.
    if "\0" in text:
        line = first_line + text.count("\n", 0, text.index("\0"))
        raise ValueError(
            f"line {line:,} has a null character: {for_null}, or save the text as UTF-8 if it is UTF-16"
        )
    return text


def json_text(line: bytes | str, number: int) -> str:
    """Return one line of JSON Lines as text. Files that were joined may have a byte-order mark in any line."""
    return (line if isinstance(line, str) else decode_text(line, number)).removeprefix("\ufeff")
