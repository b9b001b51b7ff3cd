// The buttons for the selected nodes. Each is labelled with the command that it runs.

import { byId, html, input, setText, update } from "../dom.js";
import { runOnCluster } from "../panels/console.js";
import { shows } from "../parts.js";
import { change, isExperiment, members, state, subscribe } from "../store.js";

/** The commands that apply to the current selection, with their tooltips. */
function actions() {
  const names = state.selected;
  const [one, other] = names;
  const processes = members()
    .filter((node) => names.includes(node.name))
    .map((node) => node.process);
  /** @param {string[]} wanted */
  const allAre = (...wanted) => names.length > 0 && processes.every((process) => wanted.includes(process));
  /** @param {string} process */
  const having = (process) =>
    members()
      .filter((node) => node.process === process)
      .map((node) => node.name);
  const [isNone, isLink] = [names.length === 0, names.length === 2];
  const link = isLink ? ` ${one} <> ${other}` : "";
  /** @type {[boolean, string, string][]} */
  const all = [
    [isNone && state.snapshot.faults.length > 0, "heal", "Remove all network faults"],
    [isNone && having("down").length > 0, `restart ${having("down")}`, "Start the nodes that are down"],
    [isNone && having("paused").length > 0, `resume ${having("paused")}`, "Let the frozen process continue (SIGCONT)"],
    [isNone && isExperiment(), "add", "Add a node to the cluster"],
    [isLink, `cut${link}`, "Drop all traffic, both ways"],
    [isLink, `cut ${one} > ${other}`, "Drop all traffic, one way"],
    [isLink, `cut ${other} > ${one}`, "Drop all traffic, one way"],
    [isLink, `delay ${input("delay").value || 0}ms${link}`, "Delay all traffic"],
    [isLink, `loss ${input("loss").value || 0}%${link}`, "Drop a percentage of the traffic"],
    [!isNone && names.length < members().length, `partition ${names}`, "Isolate from all other nodes"],
    [allAre("running", "paused"), `kill ${names}`, "Crash the process; its disk survives (SIGKILL)"],
    [allAre("running"), `pause ${names}`, "Freeze the process (SIGSTOP)"],
    [allAre("paused"), `resume ${names}`, "Let the frozen process continue (SIGCONT)"],
    [!isNone, `restart ${names}`, "Stop if running, then start"],
    [!isNone, `wipe ${names}`, "Crash the process, and delete its data; it stays down"],
    [shows("ring") && allAre("running"), `leave ${names}`, "Hand over the data, then exit"],
    [shows("ring") && allAre("down"), `remove ${names}`, "Remove permanently"],
    [shows("ring") && names.length === 1 && !allAre("paused"), `replace ${one}`, "Move its slots to a new node"],
  ];
  return all.filter(([isOffered]) => isOffered).map(([, command, title]) => ({ command, title }));
}

function draw() {
  const count = state.selected.length;
  byId("amounts").hidden = count !== 2;
  setText(
    "selection",
    count ? "Hover over a command to see what it does." : "Drag a line to split the network, or click a node or link.",
  );
  update("actions", actions(), () =>
    actions().map(({ command, title }) => {
      const click = () => {
        byId("tooltip").hidden = true;
        change({ selected: [] });
        runOnCluster(command);
      };
      return html(
        "button",
        { type: "button", "data-tip": title, "data-id": command, click },
        html("code", {}, command),
        command === "add" && " a node",
      );
    }),
  );
}

subscribe(draw);
byId("amounts").addEventListener("input", draw);
