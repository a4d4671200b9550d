// The keys of a mirror. They change by whole revisions, and readers take copy-on-write snapshots.

import { ConureError } from "./errors.js";
import { type Data, Item, parse, toByteString } from "./model.js";

/** The memory that a key takes besides its own bytes and its value. */
const ITEM_OVERHEAD_BYTES = 256;

/** The position while the keys are loaded. */
export const LOADING = "0";

type Items = Map<string, Item>;

/** The keys of a mirror at one revision. It never changes, and iterates in key order. */
export class Snapshot implements Iterable<Item> {
  readonly #items: Items;
  readonly revision: bigint;

  /** @internal */
  constructor(items: Items, revision: bigint) {
    [this.#items, this.revision] = [items, revision];
  }

  get size(): number {
    return this.#items.size;
  }

  get(key: Data): Item | null {
    return this.#items.get(toByteString(key)) ?? null;
  }

  /** Returns the keys that were written or deleted since an earlier snapshot. */
  changedSince(earlier: Snapshot): Uint8Array[] {
    return differences(earlier.#items, this.#items).map((it) => it.key);
  }

  [Symbol.iterator](): Iterator<Item> {
    return inOrder([...this.#items]).values();
  }
}

/** Consumes a watch with `initial=true`. @internal */
export class Replica {
  items: Items = new Map();
  revision = 0n;
  position = "";
  /** The number of states that the mirror has had. */
  generation = 0;
  #size = 0;
  #isShared = false;
  #pending = new Map<string, Item | undefined>();
  #pendingSize = 0;

  constructor(readonly maxBytes: number) {}

  snapshot(): Snapshot {
    this.#isShared = true;
    return new Snapshot(this.items, this.revision);
  }

  accept({ event, data, id }: Record<string, string>): void {
    if (["put", "delete", "expire"].includes(event)) {
      const item = new Item(parse(data));
      this.#pending.set(toByteString(item.key), event === "put" ? item : undefined);
      if (event === "put") this.#checkSize((this.#pendingSize += sizeOf(item)));
    }
    if (id && (id !== LOADING || event === "synced")) this.#commit(BigInt(id.replace(/.*\./, "")));
    this.position = id || this.position;
  }

  discardPending(): void {
    [this.#pending, this.#pendingSize] = [new Map(), 0];
  }

  #commit(revision: bigint): void {
    const isLoad = this.position === LOADING;
    const kept = isLoad
      ? 0
      : [...this.#pending.keys()].reduce((sum, key) => sum - sizeOf(this.items.get(key)), this.#size);
    this.#checkSize(kept + this.#pendingSize);
    if (isLoad || this.#pending.size) {
      const items: Items = isLoad ? new Map() : this.#isShared ? new Map(this.items) : this.items;
      for (const [key, item] of this.#pending) {
        if (item) items.set(key, item);
        else items.delete(key);
      }
      if (!isLoad || !this.generation || differences(this.items, items).length) this.generation++;
      [this.items, this.#size, this.#isShared] = [items, kept + this.#pendingSize, false];
    }
    this.revision = revision;
    this.discardPending();
  }

  #checkSize(size: number): void {
    if (size <= this.maxBytes) return;
    // A resumed watch would fail at the same revision again.
    this.position = LOADING;
    throw new ConureError(
      `the mirror exceeds ${this.maxBytes} bytes; mirror a longer prefix, or raise maxBytes`,
      "mirror_too_large",
    );
  }
}

const sizeOf = (item?: Item): number => (item ? item.key.length + item.value.length + ITEM_OVERHEAD_BYTES : 0);

const inOrder = (entries: [string, Item][]): Item[] =>
  entries.sort(([a], [b]) => (a < b ? -1 : 1)).map(([, item]) => item);

/** Compares values too, because a recreated store reuses revisions. */
const isSame = (a: Item, b?: Item): boolean =>
  a === b || (a.revision === b?.revision && toByteString(a.value) === toByteString(b.value));

function differences(before: Items, after: Items): Item[] {
  const written = [...after].filter(([key, item]) => !isSame(item, before.get(key)));
  return inOrder(written.concat([...before].filter(([key]) => !after.has(key))));
}
