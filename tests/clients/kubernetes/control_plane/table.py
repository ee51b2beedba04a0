"""Prints results side by side."""


def print_table(columns: dict[str, dict[str, str]]) -> None:
    """Takes the cells of each column by row name. All columns have the rows of the first."""
    rows = [["", *columns]]
    for name in next(iter(columns.values())):
        rows.append([name, *(column[name] for column in columns.values())])
    widths = [max(len(cell) for cell in cells) for cells in zip(*rows, strict=True)]
    print()
    for name, *cells in rows:
        aligned = [cell.rjust(width) for cell, width in zip(cells, widths[1:], strict=True)]
        print(name.ljust(widths[0]), *aligned, sep="   ", flush=True)
