"""Generates the reference of the installed Python library with pdoc: python_reference.py OUTPUT

By itself, pdoc omits what a class inherits from a private module, such as `Mirror.get` and `Lock.guard`.
"""

import sys
from pathlib import Path

import pdoc  # type: ignore[import-not-found]


def main() -> None:
    # pdoc caches each module, so it renders these objects.
    for cls in pdoc.doc.Module.from_name("conuredb").classes:
        cls.own_members = [member for member in cls.members.values() if member.taken_from[0].startswith("conuredb")]
    pdoc.render.configure(show_source=False)
    pdoc.pdoc("conuredb", "conuredb.testing", output_directory=Path(sys.argv[1]))


if __name__ == "__main__":
    main()
