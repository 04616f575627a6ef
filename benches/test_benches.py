"""Tests of the main loop, the warm-up rule and the tables. They start no broker."""

import io
import json
import unittest
from argparse import Namespace
from contextlib import contextmanager, redirect_stderr, redirect_stdout
from pathlib import Path
from tempfile import TemporaryDirectory
from unittest.mock import Mock, patch

import versus
from fetch import Failed
from generator import Contender, until_warm
from latency_plot import read_series
from runner import Benchmark, Session, Step, execute, execute_sessions, select
from write_path_report import DISK, goals_table, key, marks, summary
from write_path_work import MANY, RISING, at_half_rate


class Benches(unittest.TestCase):
    def setUp(self):
        self.directory, self.starts = Path(self.enterContext(TemporaryDirectory())), 0
        for context in (patch("runner.WORK", self.directory), redirect_stdout(io.StringIO()), redirect_stderr(io.StringIO())):
            self.enterContext(context)

    @contextmanager
    def start(self):
        self.starts += 1
        yield

    def execute(self, rows, is_usable=False, **options):
        plan = {"result": "r", "rounds": 1, "scale": 1, "quick": False, "delay_ms": 0, "report": False, "resume": False, "redo": False}
        session = Session(self.start, [Step(row, "dohle", 0, work) for row, work in rows.items()], lambda _: is_usable)
        return execute(Benchmark("test", list, lambda _: [session], lambda *_: "", sweeps=False), Namespace(**plan | options))

    def saved(self):
        return {row: sides["dohle"]["x"] for row, sides in json.loads((self.directory / "r.json").read_text())["results"].items()}

    def test_failed_row_restarts_only_unusable_processes(self):
        for is_usable, starts in ((False, 2), (True, 1)):
            self.starts = 0
            status = self.execute({"a": Mock(side_effect=KeyError), "b": lambda _: {"x": 1}}, is_usable)
            self.assertEqual((status, self.starts, self.saved()), (1, starts, {"b": [1]}))

    def test_resume_measures_failed_and_interrupted_rows(self):
        with self.assertRaises(SystemExit):
            self.execute({"a": lambda _: {"x": 1}, "b": Mock(side_effect=Failed), "c": Mock(side_effect=SystemExit)})
        self.assertEqual(self.execute(dict.fromkeys("abc", lambda _: {"x": 2}), resume=True), 0)
        self.assertEqual(self.saved(), {"a": [1], "b": [2], "c": [2]})

    def test_redo_replaces_only_selected_rows(self):
        self.execute(dict.fromkeys("ab", lambda _: {"x": 1}))
        self.execute({"b": lambda _: {"x": 2}}, redo=True)
        self.assertEqual(self.saved(), {"a": [1], "b": [2]})

    def test_plain_sessions_are_reported(self):
        with patch("runner.sweep"):
            execute_sessions("r", list, [Session(self.start, [Step("a", "dohle", 0, lambda _: {"x": 1})])], 1)
        self.assertIn("| a | dohle | 1 |", (self.directory / "r.md").read_text())

    def test_complete_name_selects_one_row(self):
        self.assertEqual(select(["× 96", "× 960"], Namespace(only=["× 96"], skip=[], list=False)), ["× 96"])

    def test_every_mode_lists_its_rows(self):
        for mode in versus.MODES:
            with patch("sys.argv", ["versus.py", "--" + mode.replace("_", "-"), "--list"]), self.assertRaises(SystemExit) as raised:
                versus.main()
            self.assertEqual(raised.exception.code, 0)

    def test_first_warm_attempt_counts_unless_time_is_up(self):
        for limit_s, counted in ((3600, 2.9), (0, 30)):
            attempt = Mock(side_effect=[{"compiler %": share} for share in (30, 3, 2.9, 1)])
            self.assertEqual(until_warm(attempt, limit_s)["compiler %"], counted)

    def test_half_rate(self):
        load = at_half_rate(MANY.work, 300)
        self.assertAlmostEqual(load.connections * load.request_bytes / load.every_ms / 1000, 150)

    def test_rates_rise_until_one_is_not_sustained(self):
        def generated(load, *_):
            offered = load.connections * load.request_bytes / load.every_ms / 1000
            return {"MB/s": min(offered, 60), "delivery p50 ms": 1, "delivery p99 ms": offered, "compiler %": 40 / offered}

        with patch("write_path_work.generated", generated):
            figures = RISING.work(Mock(plan=Namespace(row_seconds=30)))
        self.assertEqual((figures["highest sustained MB/s"], round(figures["compiler %"])), (50, 4))
        self.assertNotIn("MB/s at 100", figures)
        results = {key(3, RISING.name): {"kafka": {name: [value] for name, value in figures.items()}}}
        (series,) = read_series(results)
        self.assertEqual([round(y) for _, y in series.points["p99"]], [10, 25, 50])
        self.assertIn("not warm", series.label)

    def test_cold_short_and_saturated_rows_are_marked(self):
        self.assertEqual(marks({"compiler %": [2.9], "measured s": [20], "unsent": [0]}), "")
        self.assertEqual(marks({"compiler %": [1, 3], "measured s": [None, 9], "unsent": [0, 1]}), "†‡§")

    def test_cold_kafka_is_not_compared(self):
        results = {key(1, MANY.name): {"dohle": {"MB/s": [300]}, "kafka": {"MB/s": [100], "compiler %": [20]}},
                   key(1, DISK): {"floor": {"MB/s": [400]}}}
        self.assertIn("| 300 | not warm |", summary(results))
        self.assertIn("| 3† | ≥ 1 | unknown |", goals_table(results))
        self.assertIn("| 0.75 | ≥ 0.9 | no |", goals_table(results))

    def test_loss_to_cold_kafka_is_shown(self):
        results = {key(1, MANY.name): {"dohle": {"MB/s": [100]}, "kafka": {"MB/s": [200], "compiler %": [20]}}}
        self.assertIn("| 100 | 200† |", summary(results))
        self.assertIn("| 0.5† | ≥ 1 | no |", goals_table(results))

    def test_warm_up_retries_a_limited_number_of_failures(self):
        side = Mock(plan=Namespace(kafka_warm_up=3600))
        side.warm_up_pass.side_effect = [Failed(), {"per_s": 1, "compiler_percent": 1}]
        Contender.warm_up_jvm(side)
        side.warm_up_pass.side_effect = Failed
        self.assertRaises(Failed, Contender.warm_up_jvm, side)
