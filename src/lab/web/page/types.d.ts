// The JSON that the lab sends. The fields are documented in scenario/snapshot, sim/replay.rs and course/.

interface Snapshot {
  nodes: Member[];
  faults: FaultyLink[];
  zones: Zone[];
  ring: Ring | null;
  keys: Key[];
}

interface Member {
  name: string;
  process: "running" | "paused" | "down" | "left";
  note: string | null;
  beliefs: Record<string, string> | null;
  ring_version: number;
  keys: number | null;
  hints: number;
  slots_refilling: number;
  clock_offset_s: number;
}

type FaultyLink = { from: string; to: string; cut: boolean; text: string };
type Zone = { name: string; nodes: string[]; round_trips_ms: Record<string, number> };
type Ring = { version: number; stage: string; placement: number; next: number | null };
type Placement = { members: string[]; owners: string };
type Key = { name: string; slot: number; held: Record<string, Held | undefined> };
type Sibling = { dot: Dot; value: string | null };
type Dot = { actor: string; millis: number; counter: number; number: number };
type Traffic = { done: number; failed: number; p50_us: number | null; p99_us: number | null };
type Reply = { out: string; err: string; ok: boolean };
type Frame = { at_us: number; snapshot: Snapshot };
type RangeHash = { first_slot: number; last_slot: number; hash: number };

interface Held {
  siblings: Sibling[];
  is_map: boolean;
  version_vector: Dot[];
  promised: string | null;
  accepted: string | null;
  problem: string | null;
}

interface Message {
  id: number;
  from: string;
  to: string;
  sent_us: number;
  arrived_us: number | null;
  key: string | null;
  purpose: "request" | "response" | "forward" | "write" | "read" | "hint" | "repair" | "hashes" | "paxos" | "gossip";
  label: string;
  values: (string | null)[];
  ballot: string | null;
  hashes: RangeHash[];
  /** Added by conditions.js. */
  condition?: string;
}

interface Operation {
  client: string;
  via: string | null;
  key: string | null;
  request: string;
  started_us: number;
  ending: { at_us: number; verdict: "ok" | "failed" | "unknown"; response: string } | null;
  context: Dot[];
  /** Added by conditions.js. */
  condition?: string;
}

interface Observation extends Frame {
  messages: Message[];
  operations: Operation[];
  load: LoadReport;
}

interface LoadReport {
  options: { rate: number; keys: number } | null;
  writes: { acknowledged: number; checked: number; lost: number };
  traffic: Traffic[];
}

interface Tour {
  title: string;
  summary: string;
  takeaway: string | null;
  topic: string | null;
  patterns: { name: string; file: string }[];
  only_in_sim: boolean;
  reveals: string[];
  header: string[];
  steps: TourStep[];
}

interface TourStep {
  explanation: string;
  question: Question | null;
  panel: string | null;
  reveals: string[];
  source: string;
  command: string;
  key: string | null;
}

type Question = { text: string; choices: string[]; answer: number | null; options: string[] };
type CatalogEntry = { name: string; file: string; script: string; tour: Tour };
type Catalog = { lessons: CatalogEntry[]; scenarios: CatalogEntry[] };

interface Run {
  tour: Tour | null;
  command: string | null;
  frames: (Frame & { step: number })[];
  placements: Placement[];
  messages: Message[];
  is_truncated: boolean;
  operations: Operation[];
  steps: { from_us: number; until_us: number; frame: number; operation: number | null; failures: string[] }[];
  step_error: string | null;
  events: { at_us: number; text: string }[];
  traffic: Traffic[];
  trace_hash: string | null;
  findings: string[];
}

// Types used only within the page.

type Point = { x: number; y: number };
type Size = { width: number; height: number };
/** A rectangle, given by its centre. */
type Box = Point & Size;
/** A quadratic Bézier curve. */
type Curve = [Point, Point, Point];

/** The page's data source: the live nodes, or a simulated run. */
interface Source {
  /** A sandbox is a simulated cluster that stands in for the live nodes on the static page. */
  kind: "live" | "sandbox" | "tour" | "seed";
  /** Runs a command. */
  run(line: string): Promise<Reply>;
  /** Quotes a key and a value for a command. */
  quote(words: string[]): string[];
  /** Called when the followed key or the gossip switch has changed. */
  refresh(): void;
  /** Stores the view in the browser's history, so that Reload and Back return to it. */
  bookmark(): void;
  /** Called for the buttons Back (-1) and Next (1). */
  move?(by: number): void;
}

/** A stretch of time to animate: one step of a tour, or what has happened since the last command. */
interface Scene {
  fromUs: number;
  untilUs: number;
  /** The frames up to the end of the scene. */
  frames: Frame[];
  /** The index of the earliest frame whose nodes and faults may be shown. */
  firstFrame: number;
  messages: Message[];
  operations: Operation[];
  /** Whether a message that has not arrived may still do so. */
  mayArrive(message: Message): boolean;
}

/** A message on the animation's time axis. `from` and `to` are node names, or client names with an @ in front. */
interface Flight {
  message: Message;
  from: string;
  to: string;
  start: number;
  end: number;
  fate: "arrived" | "lost" | "pending";
  /** How many times the message was sent. */
  copies: number;
}
