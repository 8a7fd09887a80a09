"""The raw results of a run, and their file."""

import dataclasses
import json
from collections.abc import Sequence
from pathlib import Path
from typing import Self

# The figures of one load, by name.
Figures = dict[str, float]
# Ends the name of a side that ran with the second build of PrkDB.
OTHER = " (other)"


@dataclasses.dataclass
class Results:
    """What one run has measured, and on what."""

    date: str
    machine: str
    # The profile and the commit, as far as they are known.
    build: str
    binary_sha256: str
    versions: dict[str, str]
    scale: float
    # Comparison, then side, then the figures of each round; a round that failed has none.
    comparisons: dict[str, dict[str, list[Figures]]] = dataclasses.field(default_factory=dict)
    # Scales of single comparisons, in place of `scale`.
    scales: dict[str, float] = dataclasses.field(default_factory=dict)
    # Earlier runs, oldest first, with the comparisons that no later run has repeated.
    earlier: Sequence[Self] = dataclasses.field(default_factory=list)

    @classmethod
    def read(cls, path: Path) -> Self:
        """Reads a file. Raises ValueError if it has no results."""
        try:
            fields = dict(json.loads(path.read_text()))
            earlier = [cls(**run) for run in fields.pop("earlier", [])]
            return cls(**fields, earlier=earlier)
        except (OSError, TypeError, ValueError) as error:
            raise ValueError(f"cannot read results from {path}: {error}") from error

    def write(self, path: Path) -> None:
        """Replaces a file at once, so that an interrupted run leaves a whole one."""
        path.parent.mkdir(parents=True, exist_ok=True)
        new = path.with_name(f"{path.name}.new")
        new.write_text(json.dumps(dataclasses.asdict(self), indent=1) + "\n")
        new.replace(path)

    def runs(self) -> list[Self]:
        """Returns the earlier runs, and then this run."""
        return [*self.earlier, self]

    def run_of(self, comparison: str) -> Self:
        """Returns the run that measured a comparison, or this run if none did."""
        return next((run for run in self.earlier if comparison in run.comparisons), self)

    def scale_of(self, comparison: str) -> float:
        """Returns the factor of a comparison's times and sizes."""
        run = self.run_of(comparison)
        return run.scales.get(comparison, run.scale)

    def joined(self, later: Self) -> Self:
        """Adds a later run. It replaces whole comparisons, so that no ratio mixes two machines or builds."""
        repeated = {name for run in later.runs() for name in run.comparisons}
        earlier = []
        for run in self.runs():
            if kept := {name: sides for name, sides in run.comparisons.items() if name not in repeated}:
                earlier.append(dataclasses.replace(run, comparisons=kept, earlier=[]))
        return dataclasses.replace(later, earlier=[*earlier, *later.earlier])

    def without_other(self) -> Self:
        """Returns the results of the first build and of the peers."""
        kept = {
            name: {side: rounds for side, rounds in sides.items() if not side.endswith(OTHER)}
            for name, sides in self.comparisons.items()
        }
        return dataclasses.replace(self, comparisons=kept, earlier=[run.without_other() for run in self.earlier])

    def rounds(self, comparison: str, side: str, figure: str) -> list[float | None]:
        """Returns one figure of each round."""
        return [figures.get(figure) for figures in self.run_of(comparison).comparisons.get(comparison, {}).get(side, [])]
