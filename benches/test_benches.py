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
import volumes
from clusters import KafkaMember
from fetch import Failed
from generator import Contender, until_warm
from latency_plot import read_series
from runner import Benchmark, Session, Step, execute, execute_sessions, select
from write_path_report import DISK, goals_table, key, marks, summary
from write_path_work import HEADLINE, MANY, RISING, UNSATURATED, at_half_rate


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

    def test_unsaturated_row_is_published(self):
        self.assertIn(UNSATURATED, HEADLINE[1])
        self.assertEqual(UNSATURATED.work.connections * 1000 / UNSATURATED.work.every_ms, 600)

    def test_contender_of_another_mode_is_rejected(self):
        for mode, name in (("--volumes", "floor"), ("--write-path", "kafka-2")):
            with patch("sys.argv", ["versus.py", mode, "--contenders", name, "--list"]), self.assertRaises(SystemExit) as raised:
                versus.main()
            self.assertEqual(raised.exception.code, 2)

    def test_volume_rounds_alternate_and_kafka_starts_once(self):
        sessions = volumes.sessions(Namespace(contenders=["dohle", "kafka", "dohle-2"], rounds=2), ["a"])
        self.assertEqual([[(step.side, step.number) for step in session.steps] for session in sessions],
                         [[("dohle", 0)], [("dohle-2", 0)], [("kafka", 0), ("kafka", 1)], [("dohle-2", 1)], [("dohle", 1)]])

    def test_volume_is_released_after_any_failure(self):
        for failing, released in (("mkfs.xfs", ["losetup"]), ("mount", ["losetup"]), ("row", ["umount", "losetup"])):
            commands = []

            def run(program, *_, commands=commands, failing=failing):
                commands.append(program)
                if program == failing:
                    raise Failed
                return "device"

            with patch("volumes.run", run), self.assertRaises(Failed), volumes.new_volume(self.directory / failing):
                run("row")
            self.assertEqual(commands[commands.index(failing) + 1:], released)

    def test_limits_are_removed_after_a_failure(self):
        def values():
            return {file.name.removeprefix("blkio.throttle."): file.read_text() for file in self.directory.rglob("*") if file.is_file()}

        (self.directory / "7:1").mkdir()
        volume, plan = Mock(stat=lambda: Mock(st_dev=0x701)), Namespace(volume_mib=1, volume_iops=30)
        self.enterContext(patch.multiple(volumes, THROTTLE=self.directory, DIRTY_LIMITS=self.directory))
        with volumes.limited(volume, plan, is_saturated=False):
            self.assertEqual(values(), {"write_bps_device": "7:1 1048576", "write_iops_device": "7:1 30"})
        with self.assertRaises(Failed), volumes.limited(volume, plan, is_saturated=True):
            self.assertEqual(values()["strict_limit"], "1")
            raise Failed
        self.assertLessEqual({"write_bps_device": "7:1 0", "write_iops_device": "7:1 0", "max_ratio": "100", "strict_limit": "0"}.items(),
                             values().items())

    def test_each_log_directory_of_kafka_has_its_own_id(self):
        member, properties, log_dirs = Mock(KafkaMember, dir=self.directory, number=2), self.directory / "p", ["data", "second/data"]
        for name in ("data", "second"):
            (self.directory / name).mkdir()
        (self.directory / "data/meta.properties").write_text("cluster.id=c\nnode.id=1\ndirectory.id=d\n")
        options = volumes.second_volume_options("kafka", self.directory / "data", [self.directory / "second"])
        properties.write_text("\n".join(["log.dirs=overridden", *options]))
        with patch("brokers.Kafka.format"):
            KafkaMember.format(member, properties)
        first, second = (set((self.directory / name / "meta.properties").read_text().split()) for name in log_dirs)
        self.assertEqual((first & second, len(first ^ second)), ({"cluster.id=c", "node.id=2"}, 2))

    def test_missing_journal_fails_the_row(self):
        self.assertRaises(Failed, volumes.grow_journal, Mock(), self.directory)

    def test_volume_table_has_only_measured_rows(self):
        text = volumes.table({"events, lz4": {"kafka-2": {"MB/s": [700], "compiler %": [5]}, "dohle": {"MB/s": [200], "disk B/B": [0.6]}}})
        self.assertIn("| 1 | dohle | 200; 0.6 |\n| 2 | Kafka, two log directories | 700† |\n", text)
