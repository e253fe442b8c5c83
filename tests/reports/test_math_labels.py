"""With `math=True`, the formulas and citations of labels are markup. All other text stays text."""

import pytest
from matplotlib.text import Text

import dsgd
from dsgd.study import Key, Results

NAMES = ["gt", "ours", "$5 or $x_1"]
LABELS = {"gt": r"GT_1~\citep[p. 3]{g_t}", "ours": r"ours, $\beta = 2^{-1}$ & 5 %", "loss": r"$\|c\|_2$ of $\eta$ <b>"}
RESULTS = Results({Key(run=name): [{"step": t, "loss": k + t} for t in (0, 1)] for k, name in enumerate(NAMES)})


def body(table):
    return [line.partition(" & ")[0] for line in table.latex().splitlines() if line.endswith(r"\\")][1:]


def test_latex_gets_formulas_and_citations_only_on_request():
    table = RESULTS.tabulate("loss", rows="run", labels=LABELS, math=True)
    assert body(table) == [r"GT\_1~\citep[p. 3]{g_t}", r"ours, $\beta = 2^{-1}$ \& 5 \%", r"\$5 or \$x\_1"]
    assert r"run & $\|c\|_2$ of $\eta$ \textless{}b\textgreater{} \\" in table.latex()
    plain = RESULTS.tabulate("loss", rows="run", labels=LABELS)
    assert body(plain)[0] == r"GT\_1\textasciitilde{}\textbackslash{}citep[p. 3]\{g\_t\}"
    assert (table._repr_html_(), table.markdown(), table.csv()) == (plain._repr_html_(), plain.markdown(), plain.csv())
    assert "<b>" not in table._repr_html_()


@pytest.mark.slow
@pytest.mark.parametrize("options", [{}, {"col": "run"}, {"x": "run"}], ids=["legend", "titles", "ticks"])
def test_figures_draw_formulas_whole_and_leave_out_citations(options, tmp_path):
    figure = RESULTS.plot("loss", labels=LABELS, math=True, width=3, out=tmp_path / "a.svg", **options)
    texts = {text.get_text(): text.get_parse_math() for text in figure.findobj(Text)}
    assert texts["ours, $\\beta = 2^{-1}$ & 5\u00a0%"] is texts[LABELS["loss"]] is True
    assert texts["GT_1"] is texts[NAMES[2]] is False
    plain = RESULTS.plot("loss", labels=LABELS, **options)
    assert not any(text.get_parse_math() for text in plain.findobj(Text) if "$" in text.get_text())


@pytest.mark.parametrize(
    ("label", "wanted"),
    [("$\beta$", "a raw string"), (r"$\foo$", "mathtext.*foo"), (r"US$5 & $\beta$", "in pairs"), ("$9%$", "per cent")],
)
def test_a_formula_that_cannot_be_drawn_is_named(label, wanted):
    with pytest.raises(ValueError, match=f"^labels: got .*{wanted}"):
        RESULTS.plot("loss", labels={"ours": label}, math=True)


def test_a_name_that_spells_the_formula_of_a_label_stays_text():
    names = ["ours", "$a$", r"b \cite{c}"]
    results = Results({Key(run=name): [{"step": t, "loss": t} for t in (0, 1)] for name in names})
    options = {"labels": {"ours": r"$a$ \cite{c}", "loss": "$a$"}, "math": True}
    table = results.tabulate("loss", rows="run", **options)
    assert body(table) == [r"$a$ \cite{c}", r"\$a\$", r"b \textbackslash{}cite\{c\}"]
    assert r"run & $a$ \\" in table.latex()
    texts = {text.get_text(): text.get_parse_math() for text in results.plot("loss", **options).findobj(Text)}
    assert (texts["$a$"], texts[r"\$a\$"], texts[names[2]]) == (True, True, False)


def test_a_formula_stays_one_before_a_unit():
    results = Results({Key(run="ours"): [{"step": 1, "test_accuracy_mean_model": 0.5}]})
    table = results.tabulate("test_accuracy", labels={"test accuracy": "$A$"}, percent=True, math=True)
    assert r"$A$ (\%)" in table.latex()


def test_an_escaped_dollar_sign_starts_no_formula():
    table = RESULTS.tabulate("loss", rows="run", labels={"gt": r"\$5 & \$6 of $x$"}, math=True)
    assert r"\$5 \& \$6 of $x$ & " in table.latex()


@pytest.mark.slow
def test_the_commands_and_a_single_result_take_math(dsgd_command, tmp_path):
    swept = dsgd.sweep(n=3, steps=1, model="linear", topology=["ring", "star"], out="out")
    label = ["--label", r"ring=$C_n$ \cite{a}", "--math"]
    assert dsgd_command("table", "out", *label, "--out", "a.tex")[0] == 0
    assert r"$C_n$ \cite{a} &" in (tmp_path / "a.tex").read_text()
    assert dsgd_command("plot", "out", "--label", r"ring=$\unknown$", "--math", "--out", "a.svg")[0] == 2
    figure = swept.result(topology="ring").plot(labels={"step": "$t$"}, math=True)
    assert figure.axes[0].xaxis.label.get_parse_math()


@pytest.mark.parametrize("key", ["test loss", "test_loss", "test_loss_mean_model"])
def test_a_column_is_labelled_by_any_of_its_names(key):
    results = Results({Key(run="ours"): [{"step": t, "test_loss_mean_model": 2.0 - t} for t in (0, 1)]})
    assert results.tabulate("test_loss", labels={key: "$L$"}, math=True).columns[-1] == "$L$"
    assert results.plot("test_loss", labels={key: "$L$"}, math=True).axes[0].get_ylabel() == "$L$"


def test_the_label_of_a_setting_also_stands_before_its_values():
    results = Results({Key(width=k): [{"step": t, "loss": k + t} for t in (0, 1)] for k in (1, 2)})
    options = {"labels": {"width": "$d$", "width = 2": "wide"}, "math": True}
    assert [axes.get_title("left") for axes in results.plot("loss", col="width", **options).axes] == ["$d$ = 1", "wide"]
    assert results.tabulate("loss", columns="width", **options).columns == ["loss, $d$ = 1", "loss, wide"]
