// The card that explains a tour: its introduction, each question and step, and the takeaway.

import { button, byId, html, input, setText, update } from "../dom.js";
import { plainResponse } from "../message-text.js";
import { drawSteps } from "../panels/steps.js";
import { shows } from "../parts.js";
import { prose } from "../prose.js";
import { currentQuery, onPlainClick, urlOf } from "../routes.js";
import { findings } from "../sources/simulation.js";
import { catalog, finish, finished, link } from "./catalog.js";
import { drawMapMerge } from "./map-merge.js";
import { drawOptions } from "./outcomes.js";
import { showSubject } from "./subject.js";

/** @typedef {import("../sources/tour.js").TourSource} TourSource */

/** @param {string} text */
const sentence = (text) => html("p", { class: "sentence" }, prose(text));

/** @param {TourSource} source @param {Question} question */
function ask(source, { text, choices, options }) {
  const choice = (/** @type {string} */ label, /** @type {number} */ index) =>
    button(label, () => source.answer(index), { "data-id": `choice-${index}` });
  return [
    html(
      "p",
      { class: "sentence" },
      html("b", { class: "accent" }, options.length ? "Your choice: " : "Your prediction: "),
      prose(text),
    ),
    html("div", { id: "choices" }, choices.map(choice)),
  ];
}

/** @param {TourSource} source */
function explain(source) {
  const { explanation, command, question } = source.tour.steps[source.step - 1];
  const [guess, answer] = [source.answers.get(source.step) ?? -1, question?.answer ?? -1];
  const verdict = guess === answer ? "Right:" : guess < 0 ? "The answer is:" : "Not quite. The answer is:";
  return [
    question && html("p", { id: "question", class: "muted" }, prose(question.text)),
    question &&
      answer >= 0 &&
      html(
        "p",
        { id: "verdict", class: guess === answer ? "good" : "warn" },
        `${verdict} `,
        html("b", {}, question.choices[answer]),
      ),
    sentence(explanation),
    ...source.current.run.steps[source.step - 1].failures.map((failure) =>
      html("p", { class: "failure bad" }, html("b", {}, "Failed: "), failure),
    ),
    Boolean(question?.options.length) && drawOptions(source),
    drawMapMerge(source.current.run, source.step),
    source.step > source.shared &&
      html("p", { class: "muted" }, "You have left the script. Add more steps of your own, or go back to it."),
    html(
      "p",
      { id: "command", class: "muted", hidden: source.step <= source.shared && !shows("commands") && "" },
      html("code", {}, command),
      responseOf(source, source.step - 1),
    ),
  ];
}

/** @param {TourSource} source @param {number} index the step's index */
function responseOf({ current: { run } }, index) {
  const { operation, until_us } = run.steps[index];
  const ending = run.operations[operation ?? -1]?.ending;
  return ending ? ` → ${ending.at_us > until_us ? "later: " : ""}${plainResponse(ending.response)}` : "";
}

/** @param {TourSource} source */
function conclude({ tour, entry, current }) {
  const pattern = (/** @type {Tour["patterns"][number]} */ { name, file }) =>
    html("li", {}, html("b", {}, name), file && [", implemented in ", html("code", {}, file)]);
  const again = entry && `starling ${tour.only_in_sim ? "sim" : "lab"} --scenario ${entry.file}`;
  return [
    tour.takeaway
      ? html("p", { class: "sentence" }, html("b", { class: "accent" }, "Takeaway: "), prose(tour.takeaway))
      : sentence(`All faults are healed, and every key is read from all replicas. ${findings(current.run)}`),
    tour.patterns.length > 0 &&
      html(
        "p",
        { class: "muted" },
        "To read more, look up these patterns in Unmesh Joshi's book ",
        html("cite", {}, "Patterns of Distributed Systems"),
        tour.patterns.some(({ name }) => name.includes("(Dynamo")) && [
          ", or in the numbered section of the paper ",
          html("cite", {}, "Dynamo: Amazon's Highly Available Key-value Store"),
        ],
        ":",
      ),
    html(
      "ul",
      { id: "patterns" },
      tour.patterns.map(pattern),
      again &&
        html(
          "li",
          { class: "muted" },
          tour.only_in_sim ? "In a terminal: " : "On real nodes: ",
          html("code", {}, again),
        ),
    ),
  ];
}

/** @param {TourSource} source */
function drawMarks(source) {
  const { tour, step, steps, isBranch } = source;
  const count = steps + (isBranch ? 1 : 2);
  update("marks", [count, step, isBranch], () =>
    Array.from({ length: count }, (_, number) => {
      const label = number === 0 ? "Introduction" : number > steps ? "Conclusion" : `Step ${number}`;
      const attributes = {
        href: urlOf({ ...currentQuery(), step: String(number) }),
        "data-id": number,
        "aria-label": label,
        "aria-current": number === step && "step",
        class: number < step ? "mark past" : "mark",
        click: onPlainClick(() => source.go(number, "play")),
      };
      return html("li", {}, html("a", attributes, tour.steps[number - 1]?.question && "?"));
    }),
  );
}

/** @param {TourSource} source */
export function drawTour(source) {
  const { tour, step, steps, entry, isBranch, openQuestion } = source;
  const lesson = entry ? catalog.lessons.indexOf(entry) : -1;
  const [isEnd, following] = [step > steps, lesson >= 0 ? catalog.lessons[lesson + 1] : undefined];
  if (isEnd && entry && lesson >= 0) finish(entry.name);
  const position = step === 0 || isEnd ? "" : `Step ${step} of ${steps}`;
  const title = `${lesson >= 0 ? `Lesson ${lesson + 1}: ` : ""}${tour.title || "Your scenario"}`;
  update("guide-title", [title, position, isBranch], () => [
    html("span", {}, title),
    html("small", {}, isBranch ? `Your branch, ${position.toLowerCase()}` : position),
  ]);
  const hadFocus = byId("caption").contains(document.activeElement);
  update("caption", [tour, step, shows("commands"), source.answers.get(step), source.current.run.findings], () => {
    if (openQuestion) return ask(source, openQuestion);
    if (step === 0) return [sentence(tour.summary || "Press Next to run the first step.")];
    return isEnd ? conclude(source) : explain(source);
  });
  setText("next", openQuestion ? "Skip" : step === 0 ? "Start" : "Next");
  byId("next").classList.toggle("primary", !openQuestion && !isEnd);
  input("previous").disabled = step === 0;
  input("next").disabled = isEnd || (isBranch && step === steps);
  if (hadFocus && !openQuestion) byId("next").focus({ preventScroll: true });
  drawMarks(source);
  update("branch-actions", [entry?.name, isBranch, isEnd], () => [
    isBranch &&
      button(`Back to the ${lesson >= 0 ? "lesson" : "tour"}`, () => source.leaveBranch(), { id: "leave-branch" }),
    isBranch && button("Save as a scenario", () => source.save(), { id: "save" }),
    isEnd &&
      following &&
      link(
        { lesson: following.name },
        { id: "next-lesson", class: "button primary" },
        `Next lesson: ${following.tour.title}`,
      ),
    isEnd &&
      lesson > 0 &&
      !finished.has(catalog.lessons[0].name) &&
      link({ lesson: catalog.lessons[0].name }, { class: "button" }, "Start with lesson 1"),
    isEnd && lesson >= 0 && link({ experiment: "" }, { class: "button" }, "Experiment on your own"),
  ]);
  const items = tour.steps.slice(0, steps).map(({ command }, index) => {
    const { failures } = source.current.run.steps[index];
    return [command, index < source.shownSteps ? [responseOf(source, index), ...failures].join(" ✕ ") : ""];
  });
  drawSteps(items, step - 1, (item) => source.go(item + 1, "play"));
  if (source.kind === "tour") showSubject();
}
