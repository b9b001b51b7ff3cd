// Places a scene's messages on the animation's time axis. Real messages take microseconds and the gaps between them
// take seconds, so the axis is a Lamport clock: every hop takes one beat, and idle time is compressed.

/** Events that are further apart than this are separated by a pause. */
const BURST_US = 50_000;
/** Messages that a node sends together leave this far apart, so that their labels do not overlap. */
const STAGGER_BEATS = 0.2;
const PAUSE_BEATS_MAX = 2;
/** With gossip, pauses are not idle, so they run at about the speed of real time. */
const GOSSIP_BEATS_PER_SECOND = 1.2;
const GOSSIP_BEATS = 0.7;

/** A scene shows its first messages about the key, up to this many, and as many gossip messages. */
export const FLIGHTS_MAX = 400;

/**
 * @typedef {object} Schedule
 * @property {Flight[]} flights in order of departure
 * @property {[number, number][]} anchors pairs of beat and microseconds, both ascending
 * @property {number} beats the length of the animation
 */

/** @param {[number, number][]} anchors @param {0 | 1} from the column to look `value` up in @param {number} value */
export function interpolate(anchors, from, value) {
  const after = anchors.findIndex((anchor) => anchor[from] > value);
  if (after <= 0) return anchors[after ? anchors.length - 1 : 0][1 - from];
  const [low, high] = [anchors[after - 1], anchors[after]];
  return low[1 - from] + ((value - low[from]) / (high[from] - low[from])) * (high[1 - from] - low[1 - from]);
}

/** @param {Scene} scene @param {Message} message @returns {Flight} */
function flightOf(scene, message) {
  const isOnTime = message.arrived_us !== null && message.arrived_us <= scene.untilUs;
  return {
    message,
    from: message.purpose === "request" ? `@${message.from}` : message.from,
    to: message.purpose === "response" ? `@${message.to}` : message.to,
    start: 0,
    end: 0,
    fate: isOnTime ? "arrived" : message.arrived_us !== null || scene.mayArrive(message) ? "pending" : "lost",
    copies: 1,
  };
}

/** The labels of the responses that end an attempt successfully. */
const SUCCESSES = ["committed", "value", "no value", "digest", "reply"];

/**
 * Merges the repeats of a message into its first copy: the resends of a lost message, and the retries of an operation.
 * @param {Flight[]} flights @param {Operation[]} operations
 */
function withoutRepeats(flights, operations) {
  /** The operation that a message belongs to, if there is only one that it can belong to. @param {Flight} flight */
  const operationOf = ({ from, to, message: { key, sent_us } }) => {
    const client = [from, to].find((party) => party.startsWith("@"))?.slice(1);
    const [one, another] = operations.filter(
      (operation) =>
        operation.key === key &&
        operation.client === (client ?? operation.client) &&
        operation.started_us <= sent_us &&
        sent_us <= (operation.ending?.at_us ?? Infinity),
    );
    return another ? undefined : one;
  };
  const owners = flights.map(operationOf);
  const successes = owners.filter((_, index) => {
    const { purpose, label } = flights[index].message;
    return purpose === "response" && SUCCESSES.includes(label);
  });
  const groups = Map.groupBy(flights, ({ message: { id, from, to, purpose, label, values, ballot }, fate }, index) => {
    const [content, owner] = [[from, to, purpose, label, values, ballot, fate], owners[index]];
    if (fate === "lost") return JSON.stringify(content);
    // An operation with several successes consists of several requests, which are not retries.
    const mayRepeat = owner && purpose !== "hashes" && successes.indexOf(owner) === successes.lastIndexOf(owner);
    return mayRepeat ? JSON.stringify([content, owner.started_us]) : id;
  });
  return [...groups.values()].map((copies) => {
    const message = { ...copies[0].message };
    // The copies look alike, so the log cannot tell which of them arrived first.
    if (message.arrived_us !== null)
      message.arrived_us = Math.min(...copies.map((copy) => Number(copy.message.arrived_us)));
    const isUnknown = owners[flights.indexOf(copies[0])]?.ending?.verdict === "unknown";
    if (isUnknown && message.label === "not applied") message.label = "retry failed";
    return { ...copies[0], message, copies: copies.length };
  });
}

/** @param {Scene} scene @param {string} key @param {boolean} showsGossip @returns {Schedule} */
export function schedule(scene, key, showsGossip) {
  const isInScene = (/** @type {Message} */ { sent_us, arrived_us }) =>
    sent_us < scene.untilUs && (arrived_us ?? sent_us) >= scene.fromUs;
  const operations = scene.operations.filter(({ ending }) => !ending || ending.at_us >= scene.fromUs);
  /** @param {string | null} wanted */
  const about = (wanted) =>
    scene.messages.filter((message) => message.key === wanted && isInScene(message)).map((m) => flightOf(scene, m));
  const flights = withoutRepeats(about(key), operations).slice(0, FLIGHTS_MAX);
  const events = flights
    .flatMap((flight) => [
      { flight, isArrival: false, us: Math.max(scene.fromUs, flight.message.sent_us) },
      ...(flight.fate === "arrived" ? [{ flight, isArrival: true, us: Number(flight.message.arrived_us) }] : []),
    ])
    .sort((one, other) => one.us - other.us);

  /** @type {[number, number][]} */
  const anchors = [[0, scene.fromUs]];
  /** Each party's clock, and whether it has sent anything since the clock last moved. */
  const clocks = /** @type {Map<string, { beat: number, hasSent: boolean }>} */ (new Map());
  let [floor, beats, lastUs] = [0, 0, scene.fromUs];
  /** @param {number} us */
  const pauseUntil = (us) => {
    const seconds = (us - lastUs) / 1e6;
    anchors.push([beats, lastUs]);
    beats += showsGossip ? seconds * GOSSIP_BEATS_PER_SECOND : Math.min(PAUSE_BEATS_MAX, seconds / 2);
    anchors.push([beats, us]);
    floor = beats;
  };
  for (const { flight, isArrival, us } of events) {
    if (us - lastUs > BURST_US) pauseUntil(us);
    lastUs = us;
    const party = isArrival ? flight.to : flight.from;
    const { beat, hasSent } = clocks.get(party) ?? { beat: 0, hasSent: false };
    // An arrival must come visibly after whatever its receiver had already sent.
    if (isArrival) flight.end = Math.max(flight.end, floor, beat + (hasSent ? 0.4 : 0));
    else flight.start = Math.max(floor, beat + (hasSent ? STAGGER_BEATS : 0));
    if (!isArrival) flight.end = flight.start + 1;
    clocks.set(party, { beat: isArrival ? flight.end : flight.start, hasSent: !isArrival });
    beats = Math.max(beats, flight.end);
  }
  pauseUntil(scene.untilUs);

  const gossip = showsGossip ? about(null).slice(0, FLIGHTS_MAX) : [];
  for (const flight of gossip) {
    const isReply = flight.message.label.endsWith("ack");
    flight.start = interpolate(anchors, 1, flight.message.sent_us) + (isReply ? GOSSIP_BEATS : 0);
    flight.end = flight.start + GOSSIP_BEATS;
    beats = Math.max(beats, flight.end);
  }
  return { flights: [...flights, ...gossip].sort((one, other) => one.start - other.start), anchors, beats };
}
