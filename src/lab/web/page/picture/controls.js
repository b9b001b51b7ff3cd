// The controls above the picture: what is shown, and the animation's speed, progress and pause button.

import { byId, input, setText } from "../dom.js";
import { cursor, onTick, pause, playFrom, progress } from "../playback.js";
import { recall, remember } from "../preferences.js";
import { change, state, subscribe } from "../store.js";

onTick(() => {
  const isOver = progress() === 1;
  /** @type {HTMLProgressElement} */ (byId("played")).value = progress();
  byId("played").classList.toggle("over", isOver);
  setText("pause", isOver ? "Replay" : cursor.isPaused ? "Resume" : "Pause");
  input("pause").disabled = isOver && !state.flights.length;
});

subscribe(() => {
  input("gossip").checked = state.showsGossip;
  input("show-all").checked = state.showsAll;
  byId("show-all-label").hidden = !state.isGradual;
});

input("show-all").addEventListener("change", () => {
  remember("show-all", String(input("show-all").checked));
  change({ showsAll: input("show-all").checked });
});

input("speed").value = recall("speed");
input("speed").value ||= "1";
cursor.speed = Number(input("speed").value);

input("speed").addEventListener("change", () => {
  remember("speed", input("speed").value);
  cursor.speed = Number(input("speed").value);
  if (!cursor.isPaused) playFrom(cursor.beat);
});

byId("pause").addEventListener("click", () => {
  if (progress() === 1) playFrom(state.flights[0].start);
  else if (cursor.isPaused) playFrom(cursor.beat);
  else pause();
});

input("gossip").addEventListener("change", () => {
  change({ showsGossip: input("gossip").checked });
  state.source?.refresh();
});
