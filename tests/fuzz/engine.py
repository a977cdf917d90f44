"""Runs one target under atheris: `python -m tests.fuzz.engine TARGET CPU_SECONDS [ARGUMENT OF LIBFUZZER...]`.

All limits count CPU time. libFuzzer's own limits count real time, so a busy machine would look like a slow parser.
"""

import resource
import signal
import sys
import time

import atheris
from tests.fuzz.cases import MAX_INPUT_BYTES, read_case
from tests.fuzz.parsers import DIRECTORY, list_functions, load_target

#: The limit for one input, which a target parses several times, with instrumented code.
INPUT_CPU_SECONDS = 2
#: How much the process may grow after its imports.
MAX_MEGABYTES = 128
#: atheris takes a timeout of 0 literally.
_NEVER_SECONDS = 365 * 86400


def _interrupt(*_: object) -> None:
    # A parser may catch `Exception`, but never this.
    raise SystemExit(f"one input took more than {INPUT_CPU_SECONDS} s of CPU time")


def main() -> None:
    name, seconds, *arguments = sys.argv[1:]
    target = load_target(name)
    for function in [*list_functions(target), target.check]:
        atheris.instrument_func(function)
    ends_at = time.process_time() + int(seconds)
    # Python handles no signal while C code loops, so the kernel ends such a process.
    resource.setrlimit(resource.RLIMIT_CPU, (int(ends_at) + 60, int(ends_at) + 60))
    signal.signal(signal.SIGPROF, _interrupt)

    def check(raw: bytes) -> None:
        signal.setitimer(signal.ITIMER_PROF, INPUT_CPU_SECONDS)
        try:
            target.check(read_case(raw))
        except BaseException:
            (DIRECTORY / name / "finding").write_bytes(raw)  # atheris sometimes exits before libFuzzer has saved it
            raise
        finally:
            signal.setitimer(signal.ITIMER_PROF, 0)
        if time.process_time() > ends_at:
            signal.raise_signal(signal.SIGUSR1)  # libFuzzer prints its statistics, and exits with 0

    megabytes = resource.getrusage(resource.RUSAGE_SELF).ru_maxrss // 1024 + MAX_MEGABYTES
    options = [
        f"-max_len={MAX_INPUT_BYTES}",
        f"-rss_limit_mb={megabytes}",
        f"-timeout={_NEVER_SECONDS}",
        f"-report_slow_units={_NEVER_SECONDS}",
        "-entropic_scale_per_exec_time=1",  # otherwise the long inputs take most of the time
        "-print_final_stats=1",
    ]
    atheris.Setup([name, *options, *arguments], check)
    atheris.Fuzz()


if __name__ == "__main__":
    main()
