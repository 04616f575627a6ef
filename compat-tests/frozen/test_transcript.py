"""The comparison accepts additions, and rejects the changes that break scripts."""

import unittest

from transcript import apply_differences, breaks, output_lines, parse, patched


def passes(old, new, modes=(), status=0):
    modes = set(modes)
    return not breaks(output_lines(old, 0, modes), output_lines(new, status, modes), modes)


class Comparison(unittest.TestCase):
    def test_additions_pass(self):
        self.assertTrue(passes('{"a":[{"b":1}]}', '{"c":1,"a":[{"b":1,"d":2}]}'))
        self.assertTrue(passes("a\nc", "a\nb\nc", ["growing"]))

    def test_changes_fail_in_every_mode(self):
        for modes in [], ["numbers"], ["shape"], ["unordered"], ["growing"]:
            for old, new in ("a 1", "a 1 2"), ("a\nb", "a"), ('{"a":1}', '{"b":1}'), ('{"a":1}', '{"a":true}'), ('{"a":1}', '{"a":"1"}'):
                self.assertFalse(passes(old, new, modes), (old, new, modes))
            self.assertFalse(passes("a", "a", modes, status=1), modes)

    def test_a_second_table_fails(self):
        for modes in [], ["numbers"], ["unordered"]:
            self.assertFalse(passes("1 a", "1 a\n\n1 b", modes))

    def test_reported_changes_are_a_valid_difference(self):
        for new in "xabc", "axc", "abcx", "c", "axbyc", "xbcy":
            self.assertEqual(patched(list("abc"), breaks(list("abc"), list(new), set())), list(new))

    def test_a_difference_needs_a_reason_and_a_recorded_line(self):
        for text in "t\n$ a\n-| 1", "# Security: x\nt\n$ a\n-| 2", "# Security: x\nt\n$ b\n-| 1":
            self.assertRaises(ValueError, apply_differences, {"t": parse("$ a\n| 1")}, text)
