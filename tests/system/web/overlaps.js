/** Lists the parts of the picture that cover each other or leave the picture. */
export function overlaps() {
  const all = (selector) => [...document.querySelectorAll(selector)].filter((element) => element.checkVisibility());
  const name = (element) => `"${(element.closest(".node, .copy, .client, .pin") ?? element).textContent}"`;
  const boxOf = (element) => element.getBoundingClientRect();
  const holds = (box, x, y) => box.left <= x && x <= box.right && box.top <= y && y <= box.bottom;
  const contains = (outer, inner) => holds(outer, inner.left, inner.top) && holds(outer, inner.right, inner.bottom);
  const intersect = (one, other) =>
    Math.min(one.right, other.right) - Math.max(one.left, other.left) > 1 &&
    Math.min(one.bottom, other.bottom) - Math.max(one.top, other.top) > 1;

  const parts = all(".node .body, :is(.copy, .client, .pin, .skew) rect, .zone-name");
  const found = [];
  parts.forEach((one, index) => {
    if (!contains(boxOf(document.querySelector("#cluster")), boxOf(one))) found.push(`${name(one)} is cut off`);
    for (const other of parts.slice(index + 1)) {
      if (intersect(boxOf(one), boxOf(other))) found.push(`${name(one)} overlaps ${name(other)}`);
    }
  });
  for (const text of all(":is(.copy, .client, .pin) text")) {
    const frame = text.closest(".copy, .client, .pin").querySelector("rect");
    if (boxOf(text).width > boxOf(frame).width) found.push(`the text of ${name(text)} is wider than its frame`);
  }
  for (const line of all("#client-lines path")) {
    const points = Array.from({ length: 101 }, (_, step) =>
      line.getPointAtLength((line.getTotalLength() * step) / 100).matrixTransform(line.getScreenCTM()),
    );
    const isEnd = (part) => [points[0], points[100]].some(({ x, y }) => holds(boxOf(part), x, y));
    const crossed = parts.filter((part) => !isEnd(part) && points.some(({ x, y }) => holds(boxOf(part), x, y)));
    found.push(...crossed.map((part) => `the line to ${line.dataset.node} runs under ${name(part)}`));
  }
  const cuts = all(".link.cut .wire");
  for (const cut of cuts.length === 1 ? cuts : []) {
    const { x, y } = cut.getPointAtLength(cut.getTotalLength() / 2).matrixTransform(cut.getScreenCTM());
    found.push(...parts.filter((part) => holds(boxOf(part), x, y)).map((part) => `${name(part)} covers the cut`));
  }
  return found;
}
