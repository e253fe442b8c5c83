"use strict";
const shown = cell => cell.dataset.value ?? cell.textContent.trim();
const order = (a, b) => {
  const [x, y] = [Number(a), Number(b)];
  if (a === "" || b === "") return (a === "") - (b === "");
  return isNaN(x) || isNaN(y) ? a.localeCompare(b, "en", { numeric: true }) : x - y;
};
const button = (words, label, act) => {
  const made = document.createElement("button");
  made.type = "button";
  made.append(...words);
  if (label) made.setAttribute("aria-label", label);
  made.addEventListener("click", act);
  return made;
};
const save = (name, kind, text) => {
  const link = document.createElement("a");
  link.href = URL.createObjectURL(new Blob([text], { type: kind }));
  link.download = name.replace(/[^\p{L}\p{N}]+/gu, "-").slice(0, 60) + (kind === "text/csv" ? ".csv" : ".svg");
  link.click();
  setTimeout(() => URL.revokeObjectURL(link.href), 1000);
};
const inert = text => (/^[=+\-@\t\r\n]/.test(text) && isNaN(text) ? `'${text}` : text);
const quoted = text => (/[",\n\r]/.test(text) ? `"${text.replaceAll('"', '""')}"` : text);

// A wide table stands in blocks of columns, which have the same title and the same rows.
for (const table of document.querySelectorAll("table[data-name]")) {
  const id = table.getAttribute("aria-labelledby");
  const blocks = [table, ...document.querySelectorAll(`table[data-repeated][aria-labelledby="${id}"]`)];
  const heads = blocks.flatMap(block => [...block.tHead.rows[0].cells]);
  for (const head of heads) {
    head.replaceChildren(button([...head.childNodes], "", () => {
      const down = head.getAttribute("aria-sort") === "ascending";
      const values = [...head.closest("table").tBodies[0].rows].map(row => shown(row.cells[head.cellIndex]));
      const sorted = [...values.keys()].sort((a, b) => {
        const gap = (values[a] === "") - (values[b] === "");
        return gap || (down ? -1 : 1) * order(values[a], values[b]);
      });
      heads.forEach(other => other.removeAttribute("aria-sort"));
      head.setAttribute("aria-sort", down ? "descending" : "ascending");
      for (const block of blocks) {
        const rows = [...block.tBodies[0].rows];
        block.tBodies[0].append(...sorted.map(line => rows[line]));
      }
    }));
  }
  const name = table.dataset.name;
  const title = document.getElementById(id);
  if (name && title) {
    const cells = line => blocks.flatMap(block => [...block.rows[line].cells].slice(block.dataset.repeated ?? 0));
    const csv = () => [...table.rows].map(
      (_, line) => cells(line).map(cell => quoted(inert(shown(cell)))).join(",")).join("\n") + "\n";
    title.append(button(["CSV"], `Save ${name} as CSV`, () => save(name, "text/csv", csv())));
  }
}
for (const figure of document.querySelectorAll("figure")) {
  const drawing = figure.querySelector("svg");
  figure.querySelector("h3").append(button(["SVG"], `Save ${figure.dataset.name} as SVG`, () => {
    const copy = drawing.cloneNode(true);
    const box = drawing.viewBox.baseVal;
    const style = getComputedStyle(document.body);
    copy.setAttribute("xmlns", "http://www.w3.org/2000/svg");
    copy.setAttribute("width", box.width);
    copy.setAttribute("height", box.height);
    copy.setAttribute("color", style.color);
    copy.setAttribute("style", `background: ${style.backgroundColor}`);
    save(figure.dataset.name, "image/svg+xml", new XMLSerializer().serializeToString(copy));
  }));
}

for (const figure of document.querySelectorAll("figure[data-frames]")) {
  const frames = JSON.parse(figure.dataset.frames);
  const named = name => figure.querySelector(`[id$="-${name}"]`);
  const shapes = name => [...named(name)?.querySelectorAll("use, g > path") ?? []];
  const [nodes, crosses] = [shapes("nodes"), shapes("absent")];
  const last = frames.names.length - 1;
  if (last < 1 || nodes.length !== frames.colours[last].length) continue;
  const slider = Object.assign(document.createElement("input"), { type: "range", min: 0, max: last, value: last });
  slider.setAttribute("aria-label", `${figure.dataset.name}, over time`);
  const when = document.createElement("output");
  const said = figure.querySelector("figcaption")?.lastChild;
  const words = said?.data;
  const step = () => {
    const at = Number(slider.value);
    nodes.forEach((node, i) => { node.style.fill = frames.palette[frames.colours[at].charCodeAt(i) - 48] ?? "none"; });
    crosses.forEach((cross, i) => { cross.style.strokeOpacity = frames.absent[at][i]; });
    for (const end of ["least", "greatest"]) named(end).querySelector("text").textContent = frames[end][at];
    when.textContent = frames.names[at];
    if (said) said.data = words.replaceAll(frames.names[last], frames.names[at]);
    slider.setAttribute("aria-valuetext", frames.names[at]);
  };
  slider.addEventListener("input", step);
  const line = document.createElement("div");
  line.className = "time";
  line.append(slider, when);
  figure.querySelector(".scroll").after(line);
  step();
}
