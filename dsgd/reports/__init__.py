"""Reports: HTML pages of runs and comparisons, with their plots, tables, and CSV and SVG files."""

from typing import TYPE_CHECKING

from dsgd._imports import lazy

if TYPE_CHECKING:
    from dsgd.reports.graphs import Marks as Marks
    from dsgd.reports.graphs import draw_graph as draw_graph
    from dsgd.reports.graphs import draw_spectrum as draw_spectrum
    from dsgd.reports.paper_table import PaperTable as PaperTable
    from dsgd.reports.plots import Series as Series
    from dsgd.reports.plots import curves as curves
    from dsgd.reports.plots import log_log as log_log
    from dsgd.reports.plots import surface as surface


__getattr__ = lazy(__name__)
