// Places labels so that they cover neither each other nor the fixed parts of the picture.

import { polar } from "./geometry.js";

/** The free space around a label. */
const MARGIN = 2;
/** Each round moves every label to its best place, given the others. */
const ROUNDS = 3;
/** The directions in which a label may lie from its anchor. */
const DIRECTIONS = 24;

const ruler = /** @type {CanvasRenderingContext2D} */ (document.createElement("canvas").getContext("2d"));

/** @param {string} text @param {string} font as in picture.css */
export function textWidth(text, font) {
  ruler.font = font;
  return Math.ceil(ruler.measureText(text).width);
}

/** @param {Box} one @param {Box} other */
export function overlap(one, other) {
  /** @param {"x" | "y"} axis @param {"width" | "height"} size */
  const shared = (axis, size) =>
    Math.min(one[size], other[size], (one[size] + other[size]) / 2 + MARGIN - Math.abs(one[axis] - other[axis]));
  return Math.max(0, shared("x", "width")) * Math.max(0, shared("y", "height"));
}

/**
 * The places for a label that touch a box, starting in one direction and then alternating to its sides.
 * @param {Box} anchor @param {Size} size @param {number} turn @param {number} gap @returns {Box[]}
 */
export function around(anchor, { width, height }, turn, gap) {
  return Array.from({ length: DIRECTIONS }, (_, index) => {
    const { x, y } = polar(turn + ((index % 2 ? 1 : -1) * Math.ceil(index / 2)) / DIRECTIONS, 1);
    const reach = Math.min(
      ((anchor.width + width) / 2 + gap) / Math.abs(x),
      ((anchor.height + height) / 2 + gap) / Math.abs(y),
    );
    return { x: anchor.x + x * reach, y: anchor.y + y * reach, width, height };
  });
}

/**
 * Chooses a place for each label.
 * @param {Map<string, Box[]>} labels each label's possible places, best first
 * @param {Box[]} obstacles @param {Box} canvas
 */
export function place(labels, obstacles, canvas) {
  /** @type {Map<string, Box>} */
  const chosen = new Map();
  const inside = { ...canvas, width: canvas.width - 4 * MARGIN, height: canvas.height - 4 * MARGIN };
  for (let round = 0; round < ROUNDS; round++) {
    for (const [id, places] of labels) {
      chosen.delete(id);
      const taken = [...obstacles, ...chosen.values()];
      const costs = places.map((box, rank) => {
        const outside = box.width * box.height - overlap(box, inside);
        return rank / places.length + taken.reduce((area, other) => area + overlap(box, other), outside);
      });
      chosen.set(id, places[costs.indexOf(Math.min(...costs))]);
    }
  }
  return chosen;
}
