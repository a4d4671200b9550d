import assert from "node:assert/strict";
import { execFileSync } from "node:child_process";
import { test } from "node:test";
import { escape, fromByteString, percentDecode, percentEncode, unescape, utf8 } from "../../src/lib/bytes.js";
import { quote } from "../../src/lib/commands.js";
import { align } from "../../src/lib/diff.js";
import { fromEditable, toEditable } from "../../src/lib/editing.js";
import { formatJson } from "../../src/lib/json.js";
import { UNBOUNDED, covers, grantedRanges, keyRange, prefixRange } from "../../src/lib/ranges.js";

const words = (parts, length) =>
  length ? ["", ...words(parts, length - 1).flatMap((word) => parts.map((part) => word + part))] : [""];
const AWKWARD = words(
  ["\\", "x41", "%41", "\r", "\n", "\0", "\xc3", "\xa9", "\xed\xa0\x80", utf8("\ufeff"), utf8("🦜"), "</script>"],
  4,
);

test("any key survives its display form and its URL", () => {
  for (const key of AWKWARD) {
    assert.equal(unescape(escape(key)), key);
    assert.equal(percentDecode(new URL(`http://h/#${percentEncode(key)}`).hash.slice(1)), key);
  }
  assert.equal(escape(`${utf8("C:\\new é\u202e\n")}\xff`), "C:\\new é\\xe2\\x80\\xae\\x0a\\xff");
});

test("any value survives a text area", () => {
  for (const value of AWKWARD.map(fromByteString)) {
    const editable = toEditable(value);
    assert.deepEqual(fromEditable({ ...editable, text: editable.text.replace(/\r\n?/g, "\n") }), value);
  }
  assert.deepEqual(toEditable(fromByteString("a\r\nb")), { text: "a\nb", format: "Text", newline: "\r\n" });
});

test("formatting JSON changes only whitespace", () => {
  assert.equal(
    formatJson('{"a":[9007199254740993,{}],"a":"\\", :"}'),
    '{\n  "a": [\n    9007199254740993,\n    {}\n  ],\n  "a": "\\", :"\n}',
  );
});

test("a diff lists every line once, and pairs a longest common subsequence", () => {
  const lcs = (a, b) =>
    !a || !b ? 0 : a[0] === b[0] ? 1 + lcs(a.slice(1), b.slice(1)) : Math.max(lcs(a.slice(1), b), lcs(a, b.slice(1)));
  const texts = words([..."abc"], 4);
  for (const a of texts) {
    for (const b of texts) {
      const rows = align([...a], [...b]);
      assert.deepEqual([rows.map(([i]) => a[i]).join(""), rows.map(([, j]) => b[j]).join("")], [a, b]);
      assert.equal(rows.filter(([i, j]) => a[i] === b[j]).length, lcs(a, b));
    }
  }
});

test("a shell reads quoted words back unchanged", () => {
  const texts = words(["'", '"', "$(echo x)", "`", "\\", " ", "\n", "*", "~", "-", "a", "#"], 2);
  const output = execFileSync("sh", ["-c", `printf '%s\\0' ${texts.map(quote).join(" ")}`]);
  assert.deepEqual(output.toString().split("\0").slice(0, -1), texts);
});

test("prefixes and ranges of permissions are merged", () => {
  const granted = grantedRanges(
    {
      read: ["b", "a"],
      ranges: [
        { read: true, start_base64: "/w==" },
        { write: true, start: "" },
      ],
    },
    "read",
  );
  assert.deepEqual(granted, [
    { start: "a", end: "c" },
    { start: "\xff", end: UNBOUNDED },
  ]);
  assert.deepEqual(
    [prefixRange("b\xff"), keyRange("c"), prefixRange("")].map((it) => covers(granted, it)),
    [true, false, false],
  );
});
