"""The target of docs/reference/benchmarks.md that does not depend on the machine's load. bench.py checks the times."""

from bench import import_cost


def test_import_takes_under_3_mb():
    *_, megabytes = import_cost("import hizo", runs=1)
    assert megabytes < 3
