// Steps whose options the user chooses. If a lesson has two, a table collects the result of each combination.

import { button, headRow, html } from "../dom.js";

/** @typedef {import("../sources/tour.js").TourSource} TourSource */

/** The index of the option that a step uses. @param {TourStep} step */
const chosenOption = ({ question, command }) =>
  question?.options.findIndex((option) => command.split(/\s+/).includes(option)) ?? -1;

/** @param {TourStep} step @param {number} choice an index, or -1 to keep the option @returns {TourStep} */
export function withOption(step, choice) {
  const [old, option] = [chosenOption(step), choice].map((index) => step.question?.options[index]);
  const replace = (/** @type {string} */ line) => line.replace(/\S+/g, (word) => (word === old && option) || word);
  return { ...step, source: replace(step.source), command: replace(step.command) };
}

/** The result of the current step. A read is stale if it misses the latest committed put. @param {TourSource} source */
function outcome({ current: { run }, step }) {
  const index = run.steps[step - 1].operation ?? -1;
  const { key, request, ending } = run.operations[index] ?? {};
  const put = run.operations
    .slice(0, index)
    .findLast((put) => put.key === key && put.request.startsWith("put ") && put.ending?.verdict === "ok");
  const response = ending?.response ?? "";
  if (ending?.verdict !== "ok") return { text: response, tone: "warn" };
  const values = response.replace(/^\d+ values: /, "").split(", ");
  const isStale = request === "get" && put !== undefined && !values.includes(put.request.slice("put ".length));
  return isStale ? { text: `${response} (stale)`, tone: "bad" } : { text: response, tone: "good" };
}

/** Buttons that change the option of the current step, or the table if it is the second such step. @param {TourSource} source */
export function drawOptions(source) {
  const { tour, step, outcomes } = source;
  const earlier = tour.steps.slice(0, step - 1).findLastIndex(({ question }) => question?.options.length) + 1;
  const [rows, columns] = [earlier, step].map((number) => tour.steps[number - 1]?.question?.choices ?? []);
  const chosen = [earlier, step].filter(Boolean).map((number) => chosenOption(tour.steps[number - 1]));
  /** @param {string} label @param {number[]} options @param {string} [tone] */
  const option = (label, options, tone) =>
    button(
      label,
      () => source.choose(new Map(options.map((choice, at) => [at === options.length - 1 ? step : earlier, choice]))),
      {
        class: tone,
        "data-id": `option-${options.join("-")}`,
        "aria-current": String(options) === String(chosen) && "true",
      },
    );
  if (!earlier)
    return html(
      "p",
      { id: "options", class: "row" },
      columns.map((label, column) => option(label, [column])),
    );
  outcomes.set(`${step} ${chosen}`, outcome(source));
  /** @param {number[]} options */
  const cell = (options) => {
    const { text, tone } = outcomes.get(`${step} ${options}`) ?? { text: "?" };
    return html("td", {}, option(text, options, tone));
  };
  return html(
    "table",
    { id: "options" },
    headRow(["", ...columns]),
    rows.map((label, row) =>
      html(
        "tr",
        {},
        html("th", { scope: "row" }, label),
        columns.map((_, column) => cell([row, column])),
      ),
    ),
  );
}
