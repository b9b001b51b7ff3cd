// The first screen.

import { byId, update } from "../dom.js";
import { prose } from "../prose.js";
import { visit } from "../routes.js";
import { members, state, subscribe } from "../store.js";

subscribe(() => {
  byId("welcome").hidden = !state.isWelcome;
  const count = members().length;
  update("welcome-text", count, () =>
    prose(
      `This is a Starling cluster of ${count === 1 ? "one node" : `${count || "a few"} nodes`}, with no leader. ` +
        "Each key is stored on several replicas. What happens to your data when the network splits, and " +
        "Alice and Bob keep writing on opposite sides?",
    ),
  );
});

byId("start").addEventListener("click", () => visit({ lesson: "split-brain", step: "1" }));
byId("start-experiment").addEventListener("click", () => visit({ experiment: "" }));
