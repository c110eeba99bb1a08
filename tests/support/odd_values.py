"""Keys and values that formats, URLs and shells tend to change, and an exact comparison."""

TEXTS = [
    "a", "b", "ab", "A", "", " ", "a b", " a", "a ", "a/b", "a//b", "/a", "a/", "/", ".", "..",
    "a/../b", "%", "%2F", "a+b", "a&b=c", "a?b", "a#b", ",", ",.", "-", "--", "-5", "--json", "7",
    "007", "1.0", "1e3", "true", "null", "NaN", "{}", "[1]", '"q"', "it's", "a\\b", "\\n", "a\tb",
    "a\n", "a\r\nb", "é", "e\u0301", "日本語", "👩\u200d💻", "\U0010ffff", "10\u00a0€", "\x85",
    "\ufeffa", "\u2028", "\x7f", "\x1b[0m", "events", "keys/a", "$bytes", "base64", "__proto__",
    "user:1", "*", "~", "x" * 200,
]  # fmt: skip
INTEGERS = [0, 1, -1, 5, 48, 128, 2**31, 2**53 - 1, 2**53, -(2**53) - 1, 2**63 - 1, -(2**63)]
FLOATS = [0.0, -0.0, 1.0, 0.1, 1e-7, 1e16, 2.0**53, 1e22, 1.7976931348623157e308, 5e-324]
BYTES = [b"", b"5", b"a", b"\x00\xff", b"\xc0", b"\xa1a", b'"a"', b"\xef\xbb\xbf1", b"a\n"]
LIKE_TAGS = [{"$bytes": "AP8="}, {"$int": "5"}, {"$map": [[1, 2]]}, {"base64": "AP8="}]
NOT_JSON = [*BYTES, float("nan"), float("inf"), float("-inf")]


def odd_text(random):
    return "".join(random.choices(TEXTS, k=random.choice((1, 1, 1, 2))))


def odd_value(random, codec, depth=2):
    """Return a value that the codec can store."""
    if codec == "bytes":
        return random.choice(BYTES)
    if depth and random.random() < 0.2:
        items = [odd_value(random, codec, depth - 1) for _ in range(random.randrange(4))]
        return random.choice((items, {odd_text(random): one for one in items}))
    kinds = [TEXTS, TEXTS, [*INTEGERS, 2**64 - 1], FLOATS, [None, True, False], LIKE_TAGS]
    return random.choice(random.choice(kinds if codec == "json" else [*kinds, NOT_JSON]))


def exact(value):
    """Return a text that tells 1, 1.0 and True apart, equates NaNs, and ignores key order."""
    if isinstance(value, dict):
        return "{" + ", ".join(sorted(f"{key!r}: {exact(one)}" for key, one in value.items())) + "}"
    if isinstance(value, list | tuple):
        return "[" + ", ".join(map(exact, value)) + "]"
    return repr(value)


def check_same(what, found, wanted):
    if exact(found) != exact(wanted):
        raise AssertionError(f"{what}\nfound  {found!r:.1000}\nwanted {wanted!r:.1000}")
