// The cluster diagram: ring, links and nodes. Clicking selects, and dragging a line through it creates a partition.

import { runOnCluster } from "./console.js";
import { copies, valuesText } from "./copies.js";
import { byId, setText, svg, update } from "./dom.js";
import { arrowhead, between, distance, isLeft, path, polar, turnOf } from "./geometry.js";
import { fingerprint, owners, SLOTS } from "./placement.js";
import { showSlot } from "./slots.js";
import { change, hue, members, state, subscribe, watchedKey } from "./store.js";

const RING_OUTER = 244;
const RING_INNER = 217;
const SEGMENTS = 256;
/** Above this many nodes, only draw the links of selected nodes, and faulty links that do not cross a partition. */
const ALL_LINKS_MAX = 9;
/** A drag shorter than this counts as a click. */
const LINE_MIN = 50;

function layout() {
  const names = members().map((node) => node.name);
  const isCrowded = names.length > ALL_LINKS_MAX;
  const orbit = isCrowded ? 184 : 150;
  /** @param {string} name */
  const at = (name) => polar(names.indexOf(name) / names.length, orbit);
  return { names, at, isCrowded, radius: Math.min(isCrowded ? 24 : 31, (2.5 * orbit) / names.length) };
}

function drawRing() {
  /** @type {Map<string, string>} */
  const paths = new Map();
  const width = (RING_OUTER - RING_INNER) / owners(0).length;
  for (let segment = 0; segment < SEGMENTS; segment++) {
    owners((segment * SLOTS) / SEGMENTS).forEach((name, rank) => {
      const ends = [segment, segment + 1].map((end) => polar(end / SEGMENTS, RING_OUTER - (rank + 0.5) * width));
      paths.set(name, (paths.get(name) ?? "") + path(...ends));
    });
  }
  return [...paths].map(([name, d]) => {
    const isFaded = state.selected.length > 0 && !state.selected.includes(name);
    return svg("path", { d, "--hue": hue(name), "stroke-width": width - 1.5, class: isFaded && "faded" });
  });
}

/** The sides of a partition: groups of nodes with no traffic between them in either direction. */
function sides() {
  const { names } = layout();
  const cuts = new Set(state.snapshot.faults.filter(({ cut }) => cut).map(({ from, to }) => `${from} ${to}`));
  const left = new Set(names);
  const groups = [];
  for (const first of left) {
    const reached = new Set([first]);
    for (const one of reached) {
      left.delete(one);
      for (const other of left) if (!cuts.has(`${one} ${other}`) || !cuts.has(`${other} ${one}`)) reached.add(other);
    }
    groups.push(names.filter((name) => reached.has(name)));
  }
  return groups;
}

function drawSides() {
  const [{ at, radius, isCrowded }, groups] = [layout(), sides()];
  const width = 2 * radius + (isCrowded ? 4 : 30);
  if (groups.length < 2) return [];
  return groups.map((group, index) =>
    svg("path", { d: `${path(...group.map(at))}Z`, "stroke-width": width, "--hue": 255 + 160 * index }),
  );
}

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
      return svg(
        "g",
        { class: `link ${kind} ${selected === 2 ? "selected" : ""}`, "data-select": `${one} ${other}` },
        svg(
          "title",
          {},
          both.map((link) => `${link.from} > ${link.to}: ${link.text}`).join("\n") || `${one} <> ${other}`,
        ),
        svg("path", { d, class: "target" }),
        svg("path", { d, class: "wire" }),
        worst.length === 1 && svg("path", { d: arrowhead(at(worst[0].from), at(worst[0].to)) }),
      );
    }),
  );
}

function drawNodes() {
  const { at, radius, isCrowded } = layout();
  return members().map(({ name, process }) => {
    const hasWord = process !== "running" && !isCrowded;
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
    return svg(
      "g",
      attributes,
      svg("circle", { r: radius + 5, class: "halo" }),
      svg("circle", { r: radius, class: "body" }),
      svg("text", { "font-size": radius * Math.min(0.66, 2.8 / name.length), y: hasWord ? -7 : 0 }, name),
      hasWord && svg("text", { "font-size": 12, y: 12 }, process),
    );
  });
}

/** Draws the watched key: its slot on the ring, its values on each node, and arrows for undelivered hints. */
function drawKey() {
  const key = watchedKey();
  if (!key) return [];
  const { names, at, radius, isCrowded } = layout();
  const turn = key.slot / SLOTS;
  const pointer = path(polar(turn - 0.005, 259), polar(turn, RING_OUTER), polar(turn + 0.005, 259));
  const shown = copies().filter(({ node }) => names.includes(node));
  const hints = shown.flatMap(({ node, owedTo }) =>
    owedTo
      .filter((owner) => names.includes(owner))
      .map((owner) => {
        const [from, to] = [at(node), at(owner)];
        const tip = between(from, to, (radius + 48) / distance(from, to));
        return svg("path", { d: path(from, tip) + arrowhead(from, tip, 1), class: "hint" });
      }),
  );
  const labels = shown.map(({ node, held, role }) => {
    const characters = [...(held?.siblings.length ? valuesText(held) : role)];
    const siblings = held?.siblings.length ?? 0;
    const short = siblings > 1 ? `${siblings} siblings` : `${characters.slice(0, 12).join("")}…`;
    const text = characters.length > 13 ? short : characters.join("");
    const { x, y } = at(node);
    const place = isCrowded
      ? between({ x, y }, { x: 0, y: 0 }, 0.3)
      : { x, y: y + (radius + 16) * (y < -100 ? -1 : 1) };
    return svg("text", { ...place, class: held?.siblings.length ? role : "empty" }, text);
  });
  return [svg("path", { d: pointer, class: "pointer" }), hints, labels];
}

subscribe(() => {
  const { ring, faults } = state.snapshot;
  const { names, isCrowded } = layout();
  byId("cluster").classList.toggle("crowded", isCrowded);
  setText("ring-version", ring ? `ring version ${ring.version}, ${ring.stage}` : "", ring?.next === null ? "" : "warn");
  update("ring", [fingerprint(), state.selected], drawRing);
  update("sides", [names, faults], drawSides);
  update("links", [names, faults, state.selected], drawLinks);
  update("key-marks", [names, watchedKey()?.slot, copies()], drawKey);
  update("nodes", [members().map((node) => [node.name, node.process]), state.selected], drawNodes);
});

/** Clicking a node toggles it; clicking a link selects both ends. @param {EventTarget | null} target */
function select(target) {
  const names = /** @type {Element} */ (target).closest("[data-select]")?.getAttribute("data-select")?.split(" ") ?? [];
  if (names.length !== 1) return change({ selected: names });
  const others = state.selected.filter((name) => name !== names[0]);
  change({ selected: others.length < state.selected.length ? others : [...others, ...names] });
}

/** The `partition` command for a line, or "" if all nodes are on one side. @param {Point} from @param {Point} to */
function partitionAlong(from, to) {
  const { names, at } = layout();
  const first = names.filter((name) => isLeft(from, to, at(name)) === isLeft(from, to, at(names[0])));
  const second = names.filter((name) => !first.includes(name));
  return second.length ? `partition ${first} | ${second}` : "";
}

const picture = /** @type {SVGSVGElement} */ (document.querySelector("#cluster"));

/** @param {PointerEvent} event */
const pointOf = (event) =>
  new DOMPoint(event.clientX, event.clientY).matrixTransform(picture.getScreenCTM()?.inverse());

/** @type {{ from: Point, target: EventTarget | null } | null} */
let drag = null;

function endDrag() {
  drag = null;
  byId("knife").replaceChildren();
}

picture.addEventListener("pointerdown", (event) => {
  if (event.button !== 0) return;
  drag = { from: pointOf(event), target: event.target };
  picture.setPointerCapture(event.pointerId);
});

picture.addEventListener("pointermove", (event) => {
  if (!drag || state.source?.kind === "seed") return;
  const [from, to] = [drag.from, pointOf(event)];
  if (distance(from, to) < LINE_MIN) return byId("knife").replaceChildren();
  byId("knife").replaceChildren(
    svg("path", { d: path(between(from, to, -15), between(from, to, 15)) }),
    svg("text", {}, layout().isCrowded ? "" : partitionAlong(from, to)),
  );
});

picture.addEventListener("pointerup", (event) => {
  if (!drag) return;
  const [{ from, target }, to] = [drag, pointOf(event)];
  endDrag();
  const radius = Math.hypot(to.x, to.y);
  if (distance(from, to) >= LINE_MIN) {
    const command = partitionAlong(from, to);
    if (command && state.source?.kind !== "seed") runOnCluster(command);
  } else if (radius >= RING_INNER && radius <= RING_OUTER) {
    showSlot((Math.floor(turnOf(to) * SEGMENTS) * SLOTS) / SEGMENTS);
  } else {
    select(target);
  }
});

picture.addEventListener("pointercancel", endDrag);

picture.addEventListener("keydown", (event) => {
  if (event.key !== "Enter" && event.key !== " ") return;
  event.preventDefault();
  select(event.target);
});

document.addEventListener("keydown", (event) => {
  if (event.key !== "Escape") return;
  endDrag();
  change({ selected: [] });
});
