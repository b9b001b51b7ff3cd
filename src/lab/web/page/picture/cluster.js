// The nodes, the links between them, and the shaded sides of a partition.

import { byId, duration, svg, update } from "../dom.js";
import { sides } from "../network.js";
import { hue, members, state, subscribe } from "../store.js";
import { arrangement, CLOCK_TAG } from "./arrangement.js";
import { arrowhead, between, path } from "./geometry.js";
import { canvas, LABELLED_FAULTS_MAX, layout } from "./layout.js";

function drawSides() {
  const { names, at, radius, isCrowded } = layout();
  const groups = sides().map((side) => names.filter((name) => side.includes(name)));
  const width = 2 * radius + (isCrowded ? 4 : 40);
  if (groups.length < 2) return [];
  return groups.map((group, index) =>
    svg("path", { d: `${path(...group.map(at))}Z`, class: "side", "stroke-width": width, "--hue": 255 + 160 * index }),
  );
}

/** In a crowded picture, only the links of selected nodes are drawn, and faulty links within a side. */
function drawLinks() {
  const groups = sides();
  const { names, at, isCrowded } = layout();
  const faults = new Map(state.snapshot.faults.map((link) => [`${link.from} ${link.to}`, link]));
  return names.map((one, index) =>
    names.slice(index + 1).map((other) => {
      const both = [`${one} ${other}`, `${other} ${one}`].flatMap((link) => faults.get(link) ?? []);
      const selected = [one, other].filter((name) => state.selected.includes(name)).length;
      const isAcross = !groups.some((group) => group.includes(one) && group.includes(other));
      if (isCrowded && (isAcross || !both.length) && !selected) return null;
      const cuts = both.filter((link) => link.cut);
      const worst = cuts.length ? cuts : both;
      const kind = cuts.length ? "cut" : both.length ? "impaired" : "";
      const d = path(at(one), at(other));
      const tip = both.map((link) => `${link.from} > ${link.to}: ${link.text}`).join("\n") || undefined;
      const hasLabel = !isAcross && worst.length > 0 && faults.size <= LABELLED_FAULTS_MAX;
      return svg(
        "g",
        {
          class: `link ${kind} ${selected === 2 ? "selected" : ""}`,
          "data-select": `${one} ${other}`,
          "data-tip": tip,
        },
        svg("path", { d, class: "target" }),
        svg("path", { d, class: "wire" }),
        worst.length === 1 && svg("path", { d: arrowhead(at(worst[0].from), at(worst[0].to), 0.72) }),
        hasLabel &&
          svg(
            "text",
            between(at(worst[0].from), at(worst[0].to), cuts.length ? 0.32 : 0.5),
            worst[0].text.replace(/±0|(?<=^cut) .*/, ""),
          ),
      );
    }),
  );
}

/** A tag beside a node whose clock is wrong. @param {Member} node @param {Box | undefined} box */
function clockTag({ name, clock_offset_s: offset }, box) {
  if (!box) return null;
  const { x, y } = layout().at(name);
  const span = duration(Math.abs(offset) * 1e6).replace(".0", "");
  return svg(
    "g",
    {
      class: "skew",
      transform: `translate(${box.x - x} ${box.y - y})`,
      "data-tip": `The clock of ${name} is ${span} ${offset > 0 ? "ahead of" : "behind"} the others.`,
    },
    svg("rect", { x: -CLOCK_TAG.width / 2, y: -CLOCK_TAG.height / 2, ...CLOCK_TAG, rx: 13 }),
    svg("path", { d: "M-34 0a8 8 0 1 0 16 0a8 8 0 1 0-16 0M-26-5v5h4" }),
    svg("text", { x: 11 }, `${offset > 0 ? "+" : "−"}${span}`),
  );
}

/** @param {Map<string, Box>} clockTags */
function drawNodes(clockTags) {
  const { at, radius, isCrowded } = layout();
  return members().map((node) => {
    const { name, process } = node;
    const word = process !== "running" ? process : node.slots_refilling ? "rebuilding" : "";
    const hasWord = word !== "" && !isCrowded;
    const attributes = {
      class: `node ${process}`,
      transform: `translate(${at(name).x} ${at(name).y})`,
      role: "button",
      tabindex: 0,
      "aria-label": `${name}, ${process}`,
      "aria-pressed": String(state.selected.includes(name)),
      "data-id": name,
      "data-select": name,
      "--hue": hue(name),
    };
    const arm = radius * 1.05;
    return svg(
      "g",
      attributes,
      svg("circle", { r: radius + 5, class: "halo" }),
      process === "down" &&
        svg("path", { d: `M${-arm} ${-arm}L${arm} ${arm}M${arm} ${-arm}L${-arm} ${arm}`, class: "cross" }),
      svg("circle", { r: radius, class: "body" }),
      svg("text", { "font-size": radius * Math.min(0.7, 2.8 / name.length), y: hasWord ? -7 : 0 }, name),
      hasWord && svg("text", { "font-size": word.length > 6 ? 10 : 14, y: 11 }, word),
      clockTag(node, clockTags.get(name)),
    );
  });
}

subscribe(() => {
  const { faults } = state.snapshot;
  const { names, isCrowded } = layout();
  const { x, y } = canvas();
  byId("cluster").setAttribute("viewBox", [-x, -y, 2 * x, 2 * y].join(" "));
  byId("cluster").classList.toggle("crowded", isCrowded);
  update("sides", [names, faults], drawSides);
  update("links", [names, faults, state.selected], drawLinks);
  const nodes = members().map((node) => [node.name, node.process, node.clock_offset_s, node.slots_refilling > 0]);
  const { clockTags } = arrangement();
  update("nodes", [names, nodes, state.selected, [...clockTags]], () => drawNodes(clockTags));
});
