"""The pieces of Markdown that the generated pages share."""


def block(text, language="text"):
    return f"```{language}\n{text.rstrip()}\n```"


def table(head, rows):
    lines = [
        " | ".join(cell.replace("|", r"\|") for cell in row) for row in (head, ["---"] * len(head), *rows)
    ]
    return "\n".join(f"| {line} |" for line in lines)
