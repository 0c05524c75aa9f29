"""The table and the chart of the loads `background/*`, from the JSON of a run."""

import math
from typing import Any

from compare_report import SIDES, WIDTH, Svg, markdown_table, middle, rounds_of, text_table, values_of

Run = dict[str, Any]
TITLES = {
    "background/rest": "None",
    "background/move/15": "A reassignment at 15 MB/s per broker",
    "background/move/default": "A reassignment at 50 MiB/s per broker",
    "background/tiered/upload": "Uploads to the object store",
    "background/tiered/read": "Reads from the object store",
    "background/catch-up": "A restarted broker catches up",
    "background/compaction": "Log compaction",
    "background/replay": "A replay from disk",
    "background/partitions/few": "{:,} idle partitions",
    "background/partitions/many": "{:,} idle partitions",
}
# A side is short of CPU if fewer cores than this stay idle.
FREE_CORES_MIN = 0.25
# Pauses of the machine decide the p99 if they take more than this share of a window.
PAUSED_SHARE_MAX = 0.01
MARKS = {
    "¹": f"The machine was short of CPU: less than {FREE_CORES_MIN} cores stayed idle.",
    "²": f"The host or the kernel delayed even a sleeping thread for more than {PAUSED_SHARE_MAX:.0%} of the time.",
    "³": "A round was not fair: other programs ran, the JVM still compiled, or the live load fell behind.",
}
COLORS = dict(zip(SIDES, ("#b3541e", "#8a8f98"), strict=True))


def titles(run: Run) -> dict[str, str]:
    """Of the loads that were measured."""
    rounds = {load: [one for side in SIDES for one in rounds_of(run, load, side)] for load in TITLES}
    return {load: TITLES[load].format(all[0].get("partitions")) for load, all in rounds.items() if all}


def side_names(run: Run) -> dict[str, str]:
    names = zip(SIDES, ("Odradek", "Kafka" if "heap" in run["peer"] else run["peer"]["name"]), strict=True)
    return {side: name for side, name in names if any(rounds_of(run, load, side) for load in TITLES)}


def marks(run: Run, load: str, side: str) -> str:
    if not (rounds := rounds_of(run, load, side)):
        return ""
    holds = (
        middle(run, load, side, "free_cores") < FREE_CORES_MIN,
        middle(run, load, side, "paused_share") > PAUSED_SHARE_MAX,
        any("flaw" in one for one in rounds),
    )
    return "".join(f" {mark}" for mark, is_so in zip(MARKS, holds, strict=True) if is_so)


def number(value: float | None, factor: float = 1) -> str:
    return "" if value is None else f"{value * factor:,.{0 if value * factor >= 10 else 1}f}"


def cells(run: Run, load: str, side: str) -> list[str]:
    p99 = number(middle(run, load, side, "p99_us"), 1e-3) + marks(run, load, side)
    return [p99, *(number(middle(run, load, side, name)) for name in ("p99_over_rest", "background_mib_s"))]


def section(run: Run, markdown: bool) -> str:
    """The table with its notes. It is empty without such a load."""
    if not (loads := titles(run)):
        return ""
    sides = side_names(run)
    headings = [text for name in sides.values() for text in (f"{name}: p99 (ms)", "Relative", "Work (MiB/s)")]
    rows = [[title, *(cell for side in sides for cell in cells(run, load, side))] for load, title in loads.items()]
    notes = [f"{mark} {note}" for mark, note in MARKS.items() if any(mark in cell for row in rows for cell in row)]
    for side, name in sides.items():
        seconds, paused, longest = (
            [value for load in loads for value in values_of(run, load, side, figure)]
            for figure in ("seconds", "paused_share", "longest_pause_us")
        )
        notes.append(
            f"{name} had {len(seconds)} windows of at least {min(seconds):.0f} s. A sleeping thread was late for at "
            f"most {max(paused):.1%} of a window, and for at most {max(longest) / 1000:.0f} ms at a time."
        )
    table = (markdown_table if markdown else text_table)([["Background work", *headings], *rows])
    return f"{table}\n\n" + ("\n\n" if markdown else "\n").join(notes) + "\n"


def chart(run: Run) -> str:
    """A bar for each load and side, on an axis of powers of ten. It is empty without such a load."""
    if not (loads := titles(run)):
        return ""
    sides = side_names(run)
    p99 = {(load, side): us / 1000 for load in loads for side in sides if (us := middle(run, load, side, "p99_us"))}
    low, high = math.ceil(math.log10(min(p99.values()))) - 1, math.floor(math.log10(max(p99.values()))) + 1
    left, right, top, row = 280, 150, 84, 14 + 16 * len(sides)
    bottom = top + row * len(loads)

    def place(ms: float) -> float:
        return float(left + (math.log10(ms) - low) / (high - low) * (WIDTH - left - right))

    svg = Svg()
    svg.text(
        20, 28, "The p99 latency of a light load with three replicas and acks=all, during background work", size=16
    )
    svg.text(20, 47, "Medians of the rounds, on a logarithmic scale; shorter is better.", fill="#777")
    for at, (side, name) in enumerate(sides.items()):
        svg.bar(WIDTH - 130, WIDTH - 118, 17 + 19 * at, 12, COLORS[side])
        svg.text(WIDTH - 112, 28 + 19 * at, name, size=13)
    for exponent in range(low, high + 1):
        svg.line(place(10**exponent), top - 4, place(10**exponent), bottom)
        svg.text(place(10**exponent), top - 8, f"{10**exponent:,} ms", "middle", 11)
    for line, (load, title) in enumerate(loads.items()):
        svg.text(left - 12, top + row * (line + 0.5) + 4, title, "end", 13)
        for at, side in enumerate(sides):
            if ms := p99.get((load, side)):
                y, times = top + row * line + 7 + 16 * at, middle(run, load, side, "p99_over_rest")
                svg.bar(left, place(ms), y, 14, COLORS[side])
                relative = f", {number(times)} times" if times else ""
                svg.text(place(ms) + 5, y + 11, f"{number(ms)} ms{relative}{marks(run, load, side)}")
    for mark, note in MARKS.items():
        if any(mark in marks(run, load, side) for load, side in p99):
            bottom += 18
            svg.text(20, bottom + 4, f"{mark} {note}", size=11, fill="#777")
    return str(svg.whole(bottom + 18))
