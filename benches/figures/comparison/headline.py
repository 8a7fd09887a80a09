"""The table of the README, which shows PrkDB's result beside that of one peer."""

import statistics
from dataclasses import dataclass

from .results import Results
from .tables import NOT_MEASURED, markdown, number, values


@dataclass(frozen=True)
class Headline:
    """A row. `cells` is written as `COMPARISON SIDE PEER-SIDE FIGURE`. The unit `s` is a time, and all others are rates."""

    load: str
    cells: str
    unit: str
    peer: str

    def parts(self) -> tuple[str, str, str]:
        """Returns the comparison, both sides, and the figure."""
        comparison, own, peer, figure = self.cells.split()
        return comparison, f"{own} {peer}", figure


def row(headline: Headline, results: Results) -> list[str]:
    """Returns both medians with their unit, and the better one in bold."""
    comparison, sides, figure = headline.parts()
    rounds = [values(results, f"{comparison} {side} {figure}") for side in sides.split()]
    if not all(rounds):
        return [headline.load, NOT_MEASURED, headline.peer]
    medians = [statistics.median(each) for each in rounds]
    best = min(medians) if headline.unit == "s" else max(medians)
    texts = [f"{number(median)} {headline.unit}" for median in medians]
    own, other = (f"**{text}**" if median == best else text for text, median in zip(texts, medians, strict=True))
    return [headline.load, own, f"{headline.peer}: {other}"]


def render(headlines: list[Headline], results: Results) -> str:
    """Fills in the table."""
    return markdown(["load", "PrkDB", "compared with"], [row(headline, results) for headline in headlines])
