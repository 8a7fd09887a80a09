"""The raw results of a run, and their file."""

import dataclasses
import json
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
    # Later runs of some sides, oldest first. Their figures replace those of the earlier runs.
    updates: list[Self] = dataclasses.field(default_factory=list)

    @classmethod
    def read(cls, path: Path) -> Self:
        """Reads a file. Raises ValueError if it has no results."""
        try:
            fields = json.loads(path.read_text())
            return cls(**fields | {"updates": [cls(**update) for update in dict(fields).get("updates", [])]})
        except (OSError, TypeError, ValueError) as error:
            raise ValueError(f"cannot read results from {path}: {error}") from error

    def write(self, path: Path) -> None:
        """Replaces a file at once, so that an interrupted run leaves a whole one."""
        path.parent.mkdir(parents=True, exist_ok=True)
        new = path.with_name(f"{path.name}.new")
        new.write_text(json.dumps(dataclasses.asdict(self), indent=1) + "\n")
        new.replace(path)

    def completed_by(self, later: Self) -> Self:
        """Replaces whole comparisons by their repetitions. Raises ValueError if those ran under other conditions."""
        for field in "machine", "binary_sha256", "versions", "scale":
            if (own := getattr(self, field)) != (other := getattr(later, field)):
                raise ValueError(f"the results differ in {field} ({own} and {other}): measure all comparisons in one run")
        return dataclasses.replace(self, comparisons=self.comparisons | later.comparisons)

    def without_other(self) -> Self:
        """Returns the results of the first build and of the peers."""
        kept = {
            name: {side: rounds for side, rounds in sides.items() if not side.endswith(OTHER)}
            for name, sides in self.comparisons.items()
        }
        return dataclasses.replace(self, comparisons=kept)

    def runs(self) -> list[Self]:
        """Returns this run and its updates."""
        return [self, *self.updates]

    def run_of(self, comparison: str, side: str) -> int:
        """Returns the position in `runs` of the last run that has measured a side."""
        return max((at for at, run in enumerate(self.runs()) if side in run.comparisons.get(comparison, {})), default=0)

    def rounds(self, comparison: str, side: str, figure: str) -> list[float | None]:
        """Returns one figure of each round."""
        run = self.runs()[self.run_of(comparison, side)]
        return [figures.get(figure) for figures in run.comparisons.get(comparison, {}).get(side, [])]
