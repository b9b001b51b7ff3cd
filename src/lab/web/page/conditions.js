// The conditions of a tour's compare-and-set requests. A run has them only in the commands of its steps.

/** @param {string} command */
function conditionOf(command) {
  const words = [...command.matchAll(/"([^"]*)"|'([^']*)'|\S+/g)].map(
    ([word, double, single]) => double ?? single ?? word,
  );
  const option = words.slice(words[0] === "put" ? 3 : 2).find((word) => /^if-(absent$|value=)/.test(word));
  return option?.replace(/^if-(value=)?/, "if ");
}

/** A run's operations and messages, with their conditions. @param {Run} run */
export function withConditions({ tour, steps, operations: plain, messages }) {
  const commands = new Map(steps.map(({ operation }, index) => [operation, tour?.steps[index]?.command]));
  const operations = plain.map((operation, index) => ({
    ...operation,
    condition: conditionOf(commands.get(index) ?? ""),
  }));
  /** @param {Message} message */
  const annotated = (message) => {
    const { from, key, sent_us } = message;
    const [sender, another] = operations.filter(
      (sent) =>
        sent.client === from &&
        sent.key === key &&
        sent.started_us <= sent_us &&
        sent_us <= (sent.ending?.at_us ?? Infinity),
    );
    if (another || !sender?.condition) return message;
    return { ...message, condition: sender.condition };
  };
  return {
    operations,
    messages: messages.map((message) => (message.label === "compare-and-set" ? annotated(message) : message)),
  };
}
