// Geometry for the cluster diagram. Angles are in turns (1 is a full circle), clockwise from the top.

/** @param {number} turn @param {number} radius @returns {Point} */
export function polar(turn, radius) {
  return { x: radius * Math.sin(2 * Math.PI * turn), y: -radius * Math.cos(2 * Math.PI * turn) };
}

/** @param {Point} point */
export const turnOf = ({ x, y }) => (Math.atan2(x, -y) / (2 * Math.PI) + 1) % 1;

/** @param {Point} from @param {Point} to */
export const distance = (from, to) => Math.hypot(to.x - from.x, to.y - from.y);

/** Whether a point lies left of the line through two others. @param {Point} from @param {Point} to @param {Point} point */
export const isLeft = (from, to, point) => (to.x - from.x) * (point.y - from.y) > (to.y - from.y) * (point.x - from.x);

/** Interpolates linearly between two points. @param {Point} from @param {Point} to @param {number} share */
export const between = (from, to, share) => ({
  x: from.x + (to.x - from.x) * share,
  y: from.y + (to.y - from.y) * share,
});

/** The point at this share of a curve. @param {Curve} curve @param {number} share */
export const along = ([from, control, to], share) =>
  between(between(from, control, share), between(control, to, share), share);

/** Points that trace a curve. @param {Curve} curve */
export const trace = (curve) => Array.from({ length: 41 }, (_, index) => along(curve, index / 40));

/** An SVG path through points. @param {Point[]} points */
export const path = (...points) => `M${points.map(({ x, y }) => `${x.toFixed(1)} ${y.toFixed(1)}`).join("L")}`;

/** The SVG path of an arrowhead on the line between two points. @param {Point} from @param {Point} to */
export function arrowhead(from, to, share = 0.6) {
  const tip = between(from, to, share);
  const back = turnOf({ x: from.x - to.x, y: from.y - to.y });
  const [left, right] = [-0.07, 0.07]
    .map((side) => polar(back + side, 14))
    .map(({ x, y }) => ({ x: tip.x + x, y: tip.y + y }));
  return path(left, tip, right);
}
