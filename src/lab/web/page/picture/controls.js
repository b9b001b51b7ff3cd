// The controls above the picture: the gossip switch, and the animation's progress with its pause button.

import { byId, input, setText } from "../dom.js";
import { cursor, onTick, pause, playFrom, progress } from "../playback.js";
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
