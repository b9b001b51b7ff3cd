// Input in the picture: clicking selects, and dragging a line through the cluster creates a partition.

import { CAST } from "../clients.js";
import { byId, svg } from "../dom.js";
import { runOnCluster } from "../panels/console.js";
import { showPanel } from "../panels/tabs.js";
import { shows } from "../parts.js";
import { SLOTS } from "../placement.js";
import { visit } from "../routes.js";
import { change, followedKey, state } from "../store.js";
import { between, distance, isLeft, path, turnOf } from "./geometry.js";
import { layout, RING_INNER, RING_OUTER } from "./layout.js";
import { SEGMENTS } from "./ring.js";

/** A drag shorter than this counts as a click. */
const LINE_MIN = 50;

/** Clicking a node toggles it, clicking a link selects both ends, and clicking a client acts for it. @param {Element} target */
function select(target) {
  const client = target.closest("[data-client]")?.getAttribute("data-client") ?? "";
  if (CAST.includes(client)) return change({ client, isComposing: true });
  const names = target.closest("[data-select]")?.getAttribute("data-select")?.split(" ") ?? [];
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

const acceptsFaults = () => state.isWelcome || (state.source?.kind !== "seed" && shows("controls"));

/** Touching the picture on the first screen starts an experiment. */
const leaveWelcome = () => state.isWelcome && visit({ experiment: "" });

const picture = /** @type {SVGSVGElement} */ (document.querySelector("#cluster"));

/** @param {PointerEvent} event */
const pointOf = (event) =>
  new DOMPoint(event.clientX, event.clientY).matrixTransform(picture.getScreenCTM()?.inverse());

/** @type {{ from: Point, target: Element } | null} */
let drag = null;

function endDrag() {
  drag = null;
  byId("knife").replaceChildren();
}

picture.addEventListener("pointerdown", (event) => {
  if (event.button === 0) drag = { from: pointOf(event), target: /** @type {Element} */ (event.target) };
});

addEventListener("pointermove", (event) => {
  if (!drag || !acceptsFaults()) return;
  const [from, to] = [drag.from, pointOf(event)];
  if (distance(from, to) < LINE_MIN) return byId("knife").replaceChildren();
  byId("knife").replaceChildren(
    svg("path", { d: path(between(from, to, -15), between(from, to, 15)) }),
    svg("text", {}, layout().isCrowded ? "" : partitionAlong(from, to)),
  );
});

addEventListener("pointerup", (event) => {
  if (!drag) return;
  const [{ from, target }, to] = [drag, pointOf(event)];
  endDrag();
  const [radius, isKey] = [Math.hypot(to.x, to.y), target.closest(".pin") !== null];
  leaveWelcome();
  if (distance(from, to) >= LINE_MIN) {
    const command = partitionAlong(from, to);
    if (command && acceptsFaults()) runOnCluster(command);
  } else if (isKey || (shows("ring") && radius >= RING_INNER && radius <= RING_OUTER)) {
    change({ slot: isKey ? followedKey()?.slot : (Math.floor(turnOf(to) * SEGMENTS) * SLOTS) / SEGMENTS });
    showPanel("ring");
  } else {
    select(target);
  }
});

addEventListener("pointercancel", endDrag);

picture.addEventListener("keydown", (event) => {
  if (event.key !== "Enter" && event.key !== " ") return;
  event.preventDefault();
  leaveWelcome();
  select(/** @type {Element} */ (event.target));
});

document.addEventListener("keydown", (event) => {
  if (event.key !== "Escape") return;
  endDrag();
  change({ selected: [] });
});
