"""Rules for the package's source code."""

import ast
import graphlib
import importlib.util

from harness import PACKAGE

SOURCE = PACKAGE / "src"
FILES = {
    ".".join(path.relative_to(SOURCE).with_suffix("").parts).removesuffix(".__init__"): path for path in SOURCE.rglob("*.py")
}


def imports(path):
    """Yields the package's modules that a file imports, even in a function or only for types."""
    package = ".".join(path.parent.relative_to(SOURCE).parts)
    for node in ast.walk(ast.parse(path.read_bytes())):
        if isinstance(node, ast.Import):
            yield from (alias.name for alias in node.names if alias.name in FILES)
        elif isinstance(node, ast.ImportFrom):
            base = importlib.util.resolve_name("." * node.level + (node.module or ""), package)
            if base in FILES:
                yield from (name if (name := f"{base}.{alias.name}") in FILES else base for alias in node.names)


def test_imports_have_no_cycle():
    graph = {module: set(imports(path)) for module, path in FILES.items()}
    assert {"hizo._follow", "hizo._fork", "hizo._agent"} <= graph["hizo._client"]
    graphlib.TopologicalSorter(graph).prepare()  # raises CycleError, which lists the cycle
