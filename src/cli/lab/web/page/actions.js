// The buttons for the selected nodes. Each is labelled with the command that it runs.

import { runOnCluster } from "./console.js";
import { byId, html, input, setText, update } from "./dom.js";
import { change, members, state, subscribe } from "./store.js";

/** Commands with their explanations. */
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
    [isNone, "heal", "Remove all faults of the network"],
    [isNone && having("down").length > 0, `restart ${having("down")}`, "Start the nodes that are down"],
    [isNone && having("paused").length > 0, `resume ${having("paused")}`, "SIGCONT"],
    [isNone, "add", "Start another node, which joins"],
    [isLink, `cut${link}`, "Drop everything, both ways"],
    [isLink, `cut ${one} > ${other}`, "Drop everything, one way"],
    [isLink, `cut ${other} > ${one}`, "Drop everything, one way"],
    [isNone || isLink, `delay ${input("delay").value || 0}ms${link}`, "Deliver datagrams late"],
    [isNone || isLink, `loss ${input("loss").value || 0}%${link}`, "Drop a share of the datagrams"],
    [!isNone && names.length < members().length, `partition ${names}`, "Cut off from all other nodes"],
    [allAre("running", "paused"), `kill ${names}`, "SIGKILL"],
    [allAre("running"), `pause ${names}`, "SIGSTOP"],
    [allAre("paused"), `resume ${names}`, "SIGCONT"],
    [!isNone, `restart ${names}`, "Start again"],
    [!isNone, `wipe ${names}`, "SIGKILL, and delete the disk"],
    [allAre("running"), `leave ${names}`, "Hand the data over, and end"],
    [allAre("down"), `remove ${names}`, "Remove for good"],
    [names.length === 1 && !allAre("paused"), `replace ${one}`, "A new node takes over its slots"],
  ];
  return all.filter(([isOffered]) => isOffered).map(([, command, title]) => ({ command, title }));
}

function draw() {
  const count = state.selected.length;
  byId("amounts").hidden = count !== 0 && count !== 2;
  setText(
    "selection",
    count
      ? "Click more nodes, or the background for none."
      : "Click nodes or a link, or draw a line through the cluster.",
  );
  update("actions", actions(), () =>
    actions().map(({ command, title }) => {
      /** @param {MouseEvent} event */
      const click = (event) => {
        // The second half of a double click would hit another button.
        if (event.detail > 1) return;
        change({ selected: [] });
        runOnCluster(command);
      };
      return html("button", { type: "button", title, "data-id": command, click }, html("code", {}, command));
    }),
  );
}

subscribe(draw);
byId("amounts").addEventListener("input", draw);

// A key that is held would go on to the button that gets the focus next.
byId("actions").addEventListener("keydown", (event) => event.repeat && event.key === "Enter" && event.preventDefault());
