"""Keep `make test` short: `tests/slow.txt` lists the tests that measured too long for it, and CI runs them.

A line has a test function and, after a tab, the one case of it that stays quick, if there is one.
"""

from collections import defaultdict
from pathlib import Path

FILE = Path(__file__).parents[1] / "slow.txt"
LIMIT = 0.1  # seconds for all cases of a function


def function_of(test):
    return test.partition("[")[0]


def read(file=FILE):
    """Return the id of the quick case, or None, for each listed function."""
    listed = {}
    for line in file.read_text("utf-8").splitlines():
        function, has_case, case = line.partition("\t")
        listed[function] = function + case if has_case else None
    return listed


def write(listed, file=FILE):
    lines = []
    for function, quick in sorted(listed.items()):
        lines.append(f"{function}\t{quick.removeprefix(function)}" if quick else function)
    file.write_text("".join(f"{line}\n" for line in lines), "utf-8")


def is_slow(test, listed):
    return listed.get(function_of(test), test) != test


def extended(listed, seconds):
    """Return the list with the functions that took too long, given the seconds of each test that ran.

    A function keeps its fastest case if that is within the limit. Each file keeps its fastest test in any case.
    """
    cases, files = defaultdict(list), defaultdict(list)
    for test in sorted(seconds, key=seconds.get):
        cases[function_of(test)].append(test)
        files[test.partition("::")[0]].append(test)

    listed = dict(listed)
    for function, tests in cases.items():
        fastest = tests[0]
        stays = seconds[fastest] <= LIMIT or fastest == files[function.partition("::")[0]][0]
        if not stays:
            listed[function] = None
        elif len(tests) > 1 and sum(map(seconds.get, tests)) > LIMIT:
            listed[function] = fastest
    return listed


class Recorder:
    """The plug-in of `--list-slow`, which times the tests and extends the list."""

    def __init__(self):
        self.seconds = defaultdict(float)
        self.not_passed = set()

    def pytest_runtest_logreport(self, report):
        self.seconds[report.nodeid] += report.duration
        if not report.passed:
            self.not_passed.add(report.nodeid)

    def pytest_sessionfinish(self):
        seconds = {test: taken for test, taken in self.seconds.items() if test not in self.not_passed}
        write(extended(read(), seconds))
