// The JSON that the lab sends. The fields are documented in check/snapshot, sim/replay.rs and ../tour.rs.

interface Snapshot {
  nodes: Member[];
  faults: FaultyLink[];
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
type Ring = { version: number; stage: string; placement: number; next: number | null };
type Placement = { members: string[]; owners: string };
type Key = { name: string; slot: number; held: Record<string, Held | undefined> };
type Held = { siblings: Sibling[]; version_vector: Dot[]; problem: string | null };
type Sibling = { dot: Dot; value: string | null };
type Dot = { actor: string; millis: number; counter: number };
type Traffic = { done: number; failed: number; p50_us: number | null; p99_us: number | null };
type Reply = { out: string; err: string; ok: boolean };
type TimedText = { at_ms: number; text: string };

interface LoadReport {
  options: { rate: number; keys: number } | null;
  writes: { acknowledged: number; checked: number; lost: number };
  traffic: Traffic[];
}

interface Tour {
  title: string;
  summary: string;
  topic: string | null;
  patterns: { name: string; file: string }[];
  only_in_sim: boolean;
  header: string[];
  steps: { explanation: string; source: string; command: string; key: string | null; is_request: boolean }[];
}

interface Run {
  tour: Tour | null;
  command: string | null;
  frames: { at_ms: number; step: number; snapshot: Snapshot }[];
  placements: Placement[];
  answers: Record<number, TimedText | undefined>;
  events: TimedText[];
  traffic: Traffic[];
  findings: string[];
}

// Types used only within the page.

type Point = { x: number; y: number };

/** The page's data source: the live nodes, or a simulated run. */
interface Source {
  kind: "live" | "tour" | "seed";
  /** Runs a command. */
  run(line: string): Promise<Reply>;
  /** Changes the watched key. */
  watch(key: string): void;
  /** The words of the command for an operation, without the consistency level and `via`. */
  operation(verb: string, keyAndValue: string[], isBlind: boolean): string[];
}
