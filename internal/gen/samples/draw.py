#!/usr/bin/env python3
"""Draws random samples of the product's code, to check that a new reader understands it.

The same kind, seed and commits give the same sample. docs/internals/testing.md says what the reader must do with each kind.
"""

import argparse
import io
import random
import re
import subprocess
import sys
import tarfile
from collections.abc import Iterator
from pathlib import Path

FOLDERS = ["cmd", "epoch", "internal", "mirror", "protocol", "proxy"]
NOT_PRODUCT = re.compile(r"(_test|_generated|/doc)\.go$|/(\w*test|testdata|gen)/")
SIZES = {"files": 10, "conditions": 20, "types": 30, "comments": 20}

COMMENT = re.compile(r"(?:^\t*// .*\n)+.*", re.MULTILINE)
TYPE = re.compile(r"(?:^//.*\n)*^type \w+.*", re.MULTILINE)
HUNK = re.compile(r"^@@ \S+ \+(\d+).*\n((?:[-+].*\n)+)", re.MULTILINE)
STRING_OR_COMMENT = re.compile(r'"(?:\\.|[^"\\])*"|//.*')


def git(*args: str) -> bytes:
    root = Path(__file__).parents[3]
    done = subprocess.run(["git", *args], cwd=root, stdout=subprocess.PIPE)
    if done.returncode != 0:
        sys.exit(done.returncode)  # Git has said why.
    return done.stdout


def is_product(path: str) -> bool:
    return path.endswith(".go") and not NOT_PRODUCT.search(path)


def product_files(commit: str) -> Iterator[tuple[str, str]]:
    """Yields the path and the text of each file."""
    with tarfile.open(fileobj=io.BytesIO(git("archive", commit, *FOLDERS))) as archive:
        for member in archive:
            file = archive.extractfile(member)
            if file and is_product(member.name):
                yield member.name, file.read().decode()


def matches(pattern: re.Pattern[str], commit: str) -> Iterator[str]:
    for path, text in product_files(commit):
        for match in pattern.finditer(text):
            line = text.count("\n", 0, match.start()) + 1
            yield f"{path}:{line}\n{match[0]}\n"


def is_long_condition(line: str) -> bool:
    operators = re.findall(r"&&|\|\|", STRING_OR_COMMENT.sub("", line))
    mixed = len(set(operators)) > 1
    return mixed or len(operators) >= 3


def rewritten_conditions(since: str, commit: str) -> Iterator[str]:
    """Yields the lines that have replaced a long condition."""
    diff = git("diff-tree", "-r", "-U0", since, commit, "--", *FOLDERS).decode(errors="replace")
    for part in diff.split("\n+++ b/")[1:]:
        path, _, hunks = part.partition("\n")
        if not is_product(path):
            continue
        for first, hunk in HUNK.findall(hunks.partition("diff --git")[0]):
            removed = [line for line in hunk.splitlines() if line.startswith("-")]
            added = [line[1:] for line in hunk.splitlines() if line.startswith("+")]
            if added and any(is_long_condition(line) for line in removed):
                yield f"{path}:{first}\n" + "\n".join(added) + "\n"


def population(kind: str, since: str, commit: str) -> list[str]:
    if kind == "files":
        return [path for path, _ in product_files(commit)]
    if kind == "conditions":
        return list(rewritten_conditions(since, commit))
    if kind == "types":
        return list(matches(TYPE, commit))
    return list(matches(COMMENT, commit))


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("kind", choices=SIZES)
    parser.add_argument("seed", type=int)
    parser.add_argument("--at", default="HEAD", help="the commit to draw from")
    parser.add_argument("--since", help="for conditions: the commit before they were rewritten")
    args = parser.parse_args()
    if args.kind == "conditions" and not args.since:
        parser.error("conditions needs --since COMMIT")

    candidates = population(args.kind, args.since, args.at)
    size = SIZES[args.kind]
    if len(candidates) < size:
        sys.exit(f"there are only {len(candidates)} {args.kind}, and a sample has {size}: name an earlier commit in --since")
    sample = random.Random(args.seed).sample(candidates, size)
    lines = [f"{number}. {item}" for number, item in enumerate(sample, start=1)]
    print(f"{size} of {len(candidates)} {args.kind}, seed {args.seed}\n\n" + "\n".join(lines))


if __name__ == "__main__":
    main()
