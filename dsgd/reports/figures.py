"""The figure type: a titled SVG for HTML pages, drawn with matplotlib in one style or made elsewhere.

A drawing has a transparent background and uses `currentColor`, so that it has the page's text colour, light or dark.
Its ids have their own prefix, so that one page can contain several.
"""

from __future__ import annotations

import hashlib
import io
import re
import unicodedata
from base64 import b64encode
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from html import escape
from typing import TYPE_CHECKING, Any, Protocol
from xml.etree import ElementTree

from dsgd.errors import InputError
from dsgd.reports import display
from dsgd.reports.formatting import without_controls

if TYPE_CHECKING:
    from collections.abc import Iterator, Sequence

    from matplotlib.axes import Axes
    from matplotlib.figure import Figure as Canvas

COLOURS = ("#0072B2", "#D55E00", "#009E73", "#CC79A7", "#E69F00", "#56B4E9", "#7F7F7F")
INK = "#010203"  # replaced by currentColor after matplotlib has drawn
WIDTH, HEIGHT = 6.4, 4.0  # inches, at 72 SVG units an inch
NARROW, LOW = 5.2, 3.3  # for drawings side by side
# as in the report's style sheet
LIGHT, DARK = {"paper": "#fdfdfb", "ink": "#1d2126"}, {"paper": "#14171a", "ink": "#e2e5e8"}
DARKENED = "@media (prefers-color-scheme: dark) {{ :root {{ color: {ink} }} .paper {{ fill: {paper} }} }}".format(
    **DARK
)
SVG, XLINK = "http://www.w3.org/2000/svg", "http://www.w3.org/1999/xlink"

FOLDER, LONGEST_NAME = "figures", 60

DRAWING_TAGS = frozenset(
    {"svg", "g", "defs", "path", "use", "text", "tspan", "rect", "circle", "ellipse", "line", "polyline", "polygon"}
    | {"clipPath", "image", "title", "desc", "linearGradient", "radialGradient", "stop", "marker", "pattern"}
)

STYLE: dict[str, Any] = {
    "svg.fonttype": "none",
    "svg.hashsalt": "dsgd",
    "font.family": "sans-serif",
    "font.sans-serif": ["DejaVu Sans", "Verdana", "Helvetica", "Arial"],
    "font.size": 11,
    "axes.titlesize": 11,
    "axes.titlelocation": "left",
    "axes.spines.top": False,
    "axes.spines.right": False,
    "axes.unicode_minus": True,
    "text.parse_math": False,
    "text.color": INK,
    "axes.edgecolor": INK,
    "axes.labelcolor": INK,
    "xtick.color": INK,
    "ytick.color": INK,
    "axes.linewidth": 0.8,
    "figure.facecolor": "none",
    "axes.facecolor": "none",
    "legend.frameon": False,
    "legend.fontsize": 10,
    "lines.linewidth": 1.6,
    "lines.markersize": 5,
}


@dataclass(frozen=True)
class Frames:
    """The values of a figure's nodes over time, which a page can step through; the last frame is the one drawn.

    Each frame has a line with its name, minimum and maximum, which are the ends of the `palette`. `colours` has one
    character a node, its index in the palette counted from "0", or a space if the node has no value. `absent` has one
    for each node that is ever absent: "1" if it is in that frame.
    """

    palette: Sequence[str]
    names: Sequence[str]
    least: Sequence[str]
    greatest: Sequence[str]
    colours: Sequence[str]
    absent: Sequence[str] = ()


@dataclass(frozen=True)
class Figure:
    """A titled drawing: `svg` is one <svg> element for an HTML page. A `wide` one has a row of its own there."""

    title: str
    svg: str
    caption: str = ""
    frames: Frames | None = None
    wide: bool = False

    def __repr__(self) -> str:
        return f"Figure({self.title!r}, {len(self.svg):,} characters in .svg)"

    def _repr_svg_(self) -> str | None:
        with suppress(InputError):
            return standalone(self)
        return None

    def _repr_html_(self) -> str:
        """Return the drawing and its caption. Jupyter removes inline SVG from a notebook that is not trusted."""
        try:
            data = b64encode(standalone(self).encode()).decode()
        except InputError as error:
            return display.element("p", str(error))
        image = f'<img alt="{escape(self.title)}" src="data:image/svg+xml;base64,{data}"/>'
        return f'<div style="max-width: 48em">{image}<p>{display.element("small", self.caption)}</p></div>'


class Titled(Protocol):
    """An object with a title: a figure or a table."""

    @property
    def title(self) -> str: ...


@contextmanager
def canvas(height: float = HEIGHT, width: float = WIDTH) -> Iterator[tuple[Canvas, Axes]]:
    """Create an empty drawing in the common style, with sides in inches; restore matplotlib's settings afterwards."""
    import matplotlib as mpl
    from matplotlib.backends.backend_svg import FigureCanvasSVG
    from matplotlib.figure import Figure as Canvas

    with mpl.rc_context():
        mpl.rcdefaults()
        settings: Any = mpl.rcParams
        settings.update(STYLE)
        empty = Canvas(figsize=(width, height), layout="constrained")
        FigureCanvasSVG(empty)
        yield empty, empty.add_subplot()


def rendered(drawing: Canvas, title: str, caption: str = "") -> Figure:
    """Convert the finished drawing to a Figure; the same drawing always gives the same text.

    Titles and labels may come from other people's files, and contain characters that would break the SVG.
    """
    from matplotlib.text import Text

    for label in drawing.findobj(Text):
        if (shown := without_controls(label.get_text())) != label.get_text():
            label.set_text(shown)
    title, caption, text = without_controls(title), without_controls(caption), io.StringIO()
    # savefig would draw everything twice, the first time only to arrange it. We arrange it as savefig does: in the
    # units of SVG, and leaving it as it is if that fails.
    dpi, drawing.dpi = drawing.dpi, 72
    if engine := drawing.get_layout_engine():
        with suppress(ValueError):
            engine.execute(drawing)
        drawing.set_layout_engine(None)
    metadata = dict.fromkeys(("Date", "Creator", "Format", "Type"))
    drawing.savefig(text, format="svg", dpi=dpi, transparent=True, metadata=metadata)
    return Figure(title, inlined(text.getvalue(), title), caption)


def inlined(svg: str, title: str) -> str:
    """Convert the text of an SVG file to an element for a page, without prolog, style sheet or size."""
    prefix = f"f{hashlib.sha256(svg.encode()).hexdigest()[:8]}-"
    svg = re.sub(r"<!--.*?-->|<metadata>.*?</metadata>|<style[^>]*>.*?</style>", "", svg, flags=re.DOTALL)
    svg = re.sub(r"(\sid=\"|url\(#|href=\"#)", rf"\g<1>{prefix}", svg).replace(INK, "currentColor")
    root, rest = svg[svg.index("<svg") :].split(">", 1)
    root = re.sub(r'\s(width|height)="[^"]*"', "", root).removeprefix("<svg")
    named = f'<svg role="img" aria-label="{escape(without_controls(title))}" stroke-linejoin="round"{root}>{rest}'
    return "\n".join(line for line in named.splitlines() if line.strip())


def standalone(figure: Figure) -> str:
    """Convert the drawing to the text of an SVG file, with a size, a title, and a background.

    A viewer sets no text colour, and a dark page may be open on a machine that prefers light colours. So text and
    background colours are set together: light by default, dark if the viewer prefers that and the drawing uses the
    page's colour. Viewers without style sheets show the light version. Raise ValueError for a drawing with active
    content.
    """
    ElementTree.register_namespace("xlink", XLINK)
    root = ElementTree.fromstring(check_inert(figure.svg))
    for element in root.iter():
        element.tag = _local(element.tag)
    box = root.get("viewBox", "").replace(",", " ").split()
    if len(box) == 4:
        root.attrib = {"width": f"{box[2]}pt", "height": f"{box[3]}pt"} | root.attrib
    root.attrib = {"xmlns": SVG, "color": LIGHT["ink"]} | root.attrib
    corners = dict(
        zip(("x", "y", "width", "height"), box if len(box) == 4 else ("0", "0", "100%", "100%"), strict=True)
    )
    paper = ElementTree.Element("rect", {"class": "paper", "fill": LIGHT["paper"]} | corners)
    style = DARKENED if "currentColor" in figure.svg else ""
    said = (("title", figure.title), ("desc", figure.caption), ("style", style))
    root[:0] = [*(_element(tag, text) for tag, text in said if text), paper]
    return ElementTree.tostring(root, encoding="unicode") + "\n"


def file_names(titled: Sequence[Titled], ending: str = ".svg") -> list[str]:
    """Return a file name for each: letters and digits of its title, numbered if it is taken."""
    names: list[str] = []
    for one in titled:
        title = unicodedata.normalize("NFKD", one.title).encode("ascii", "ignore").decode().lower()
        stem = re.sub("[^a-z0-9]+", "-", title)[:LONGEST_NAME].strip("-") or "figure"
        numbered = (
            f"{stem}-{count}{ending}" if count > 1 else f"{stem}{ending}" for count in range(1, len(titled) + 1)
        )
        names.append(next(name for name in numbered if name not in names))
    return names


def _element(tag: str, text: str) -> ElementTree.Element:
    element = ElementTree.Element(tag)
    element.text = without_controls(text)
    return element


def check_inert(svg: str) -> str:
    """Return `svg` if it only draws. Raise ValueError naming any active content.

    Refused are scripts, style sheets, foreign content, event handlers and external references. So are comments,
    declarations and instructions, which end in different places in HTML and XML. Figures may come from a user's study,
    whose labels come from other people's files.
    """
    if found := re.search(r"<[!?].{0,20}|url\((?!\s*#)[^)]{0,20}", svg, re.IGNORECASE | re.DOTALL):
        raise InputError(f"a figure's SVG holds {found[0]!r}; only plain drawing elements are allowed")
    try:
        root = ElementTree.fromstring(svg)
    except ElementTree.ParseError as error:
        raise InputError(f"a figure's SVG cannot be read: {error}") from error
    for element in root.iter():
        tag = _local(element.tag)
        if tag not in DRAWING_TAGS:
            raise InputError(f"a figure's SVG holds <{tag}>; only plain drawing elements are allowed")
        for name, value in element.attrib.items():
            outside = _local(name) == "href" and not value.startswith(("#", "data:image/png;base64,"))
            if _local(name).lower().startswith("on") or outside:
                raise InputError(f"a figure's SVG holds {_local(name)}={value[:40]!r}; nothing may run or be fetched")
    return svg


def _local(name: str) -> str:
    return name.rpartition("}")[2]
