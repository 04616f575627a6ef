"""The main loop of all benchmarks. It runs one session at a time, continues after failures, and saves after every step."""

import json
import os
import sys
import time
import traceback
from argparse import Namespace
from collections import Counter
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import AbstractContextManager
from dataclasses import dataclass
from typing import Any

from brokers import sweep
from fetch import WORK, Failed
from report import machine
from results import Figures, Recorded, Results, cell, markdown

# The machine, the versions and the options of a run.
Head = dict[str, Any]


@dataclass(frozen=True)
class Step:
    """One row for one side in round `number`. A step that compares sides itself yields each side's figures, round by round."""

    row: str
    side: str
    number: int
    work: Callable[[Any], Figures | Iterator[tuple[str, Figures]]]

    def __str__(self) -> str:
        return f"round {self.number + 1} | {self.row} | {self.side}" if self.side else self.row


@dataclass(frozen=True)
class Session:
    """Steps that share processes. After a failed step, the processes are replaced unless `is_usable` accepts them."""

    start: Callable[[], AbstractContextManager[Any]]
    steps: list[Step]
    is_usable: Callable[[Any], bool] = lambda _: False


@dataclass(frozen=True)
class Benchmark:
    name: str
    # Builds and downloads the programs, and returns their versions.
    prepare: Callable[[], list[str]]
    # The argument grows during the run, so a step can depend on earlier figures.
    sessions: Callable[[Results], Iterable[Session]]
    render: Callable[[Head, Results], str]
    # False if the benchmark has its own directories, and may run beside another.
    sweeps: bool = True


def alternating[T](sides: Sequence[T], number: int) -> Sequence[T]:
    return sides[::-1] if number % 2 else sides


def select(names: list[str], plan: Namespace) -> list[str]:
    """Applies --only, --skip and --list. A complete name matches only itself."""
    def matching(words: list[str]) -> list[str]:
        return [name for name in names if any(word == name if word in names else word in name for word in words)]

    chosen = [name for name in matching(plan.only or names) if name not in matching(plan.skip)]
    if plan.list or not chosen:
        print("\n".join(names))
        sys.exit(int(not plan.list))
    return chosen


class Run:
    def __init__(self, benchmark: Benchmark, plan: Namespace) -> None:
        self.benchmark, self.plan, self.began = benchmark, plan, time.monotonic()
        self.path, self.recorded = WORK / f"{plan.result}.json", Recorded(plan.rounds)
        self.head: Head = {"benchmark": benchmark.name, "machine": machine(), "versions": [], "rounds": plan.rounds, "plan": vars(plan),
                           "scale": plan.scale / (5 if plan.quick else 1), "delay_ms": plan.delay_ms, "load_before": os.getloadavg()[0],
                           "finished": []}
        if plan.report or ((plan.resume or plan.redo) and self.path.exists()):
            self.load()

    def load(self) -> None:
        try:
            self.head = json.loads(self.path.read_text())
        except (OSError, ValueError) as error:
            sys.exit(f"cannot read {self.path}: {error}; select another file with --result")
        if self.head.get("benchmark") != self.benchmark.name:
            sys.exit(f"{self.path} has the results of another benchmark; select another file with --result")
        if not self.plan.report:
            self.head["rounds"] = max(self.head["rounds"], self.plan.rounds)
        self.recorded = Recorded(self.head["rounds"], self.head.pop("results"), self.head.pop("failures"))

    def text(self) -> str:
        head, host = self.head, self.head["machine"]
        notes = [f"Rounds: {head['rounds']}."]
        if head["rounds"] > 1:
            notes.append("Cells show the median (minimum–maximum); ratios are computed within each round.")
        if head["scale"] != 1:
            notes.append(f"Scale: {head['scale']:g}.")
        if head["delay_ms"]:
            notes.append(f"One-way delay between replicas: {head['delay_ms']:g} ms.")
        return (f"{host['cpu']}, {host['cores']} cores, {host['memory_mib']} MiB, Linux {host['kernel']}, {host['filesystem']}; "
                f"{'; '.join(head['versions'])}. {' '.join(notes)}\n\n{self.benchmark.render(head, self.recorded.results)}"
                + "".join(f"\n* **failed**: {failure}" for failure in self.recorded.failures))

    def save(self) -> None:
        # An interruption must not destroy the earlier rows.
        new = self.path.with_suffix(".new")
        new.write_text(json.dumps(self.head | {"results": self.recorded.results, "failures": self.recorded.failures}, indent=1))
        new.replace(self.path)
        self.path.with_suffix(".md").write_text(self.text())

    def log(self, message: str) -> None:
        print(f"{time.monotonic() - self.began:5.0f} s  {message}", file=sys.stderr, flush=True)

    def conclude(self, step: Step, failure: Exception | None = None) -> None:
        """Replaces the outcome of any earlier attempt at the step."""
        self.recorded.failures = [line for line in self.recorded.failures if not line.startswith(f"{step}: ")]
        self.head["finished"] = [name for name in self.head["finished"] if name != str(step)]
        if failure:
            cause = failure if isinstance(failure, Failed | OSError) else "".join(traceback.format_exception(failure))
            self.recorded.failures.append(f"{step}: {cause}")
            self.log(f"FAILED {step}: {cause}")
        else:
            self.head["finished"].append(str(step))
        self.save()

    def measure(self, step: Step, processes: object) -> None:
        outcome, rounds = step.work(processes), Counter[str]()
        for side, figures in [(step.side, outcome)] if isinstance(outcome, dict) else outcome:
            self.recorded.note(step.row, side, step.number + rounds[side], figures)
            rounds[side] += 1
            self.log(f"{step.row} | {side} | " + ", ".join(f"{figure} = {value:.4g}" for figure, value in figures.items()))
            self.save()
        self.conclude(step)

    def run_session(self, session: Session) -> None:
        remaining = [step for step in session.steps if self.plan.redo or str(step) not in self.head["finished"]]
        while remaining:
            step = remaining.pop(0)
            try:
                with session.start() as processes:
                    while self.attempt(step, session, processes) and remaining:
                        step = remaining.pop(0)
            except Exception as failure:  # noqa: BLE001 - the remaining steps still run
                self.conclude(step, failure)

    def attempt(self, step: Step, session: Session, processes: object) -> bool:
        """Returns whether the processes can run another step."""
        try:
            self.measure(step, processes)
        except Exception as failure:  # noqa: BLE001 - the remaining steps still run
            self.conclude(step, failure)
            return session.is_usable(processes)
        return True


def execute(benchmark: Benchmark, plan: Namespace) -> int:
    """Prints the report, and returns the exit status."""
    WORK.mkdir(parents=True, exist_ok=True)
    run = Run(benchmark, plan)
    if not plan.report:
        run.head["versions"] = list(dict.fromkeys([*run.head["versions"], *benchmark.prepare()]))
        clean = sweep if benchmark.sweeps else lambda: None
        clean()
        try:
            for session in benchmark.sessions(run.recorded.results):
                run.run_session(session)
        finally:
            clean()
    print(run.text(), flush=True)
    return int(bool(run.recorded.failures))


def execute_sessions(name: str, prepare: Callable[[], list[str]], sessions: list[Session], rounds: int) -> int:
    """For scripts without the options of versus.py. The report has a column for each figure."""
    def render(_: Head, results: Results) -> str:
        lines = [(row, side, figures) for row, sides in results.items() for side, figures in sides.items()]
        columns = list(dict.fromkeys(column for *_, figures in lines for column in figures))
        return markdown(["benchmark", "system", *columns],
                        [[row, side, *(cell(figures.get(column, [])) for column in columns)] for row, side, figures in lines])

    plan = Namespace(result=name, rounds=rounds, scale=1, quick=False, delay_ms=0, report=False, resume=False, redo=False)
    return execute(Benchmark(name, prepare, lambda _: sessions, render), plan)
