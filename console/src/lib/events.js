// An incremental parser of the server-sent events of `GET /watch`.

/** @typedef {{event?: string, data?: string, id?: string}} Block */

export class EventParser {
  #decoder = new TextDecoder();
  #partialLine = "";
  /** @type {Block} */
  #block = {};

  /** Returns the blocks that `chunk` completes. @param {Uint8Array} chunk */
  push(chunk) {
    const lines = this.#decoder.decode(chunk, { stream: true }).split("\n");
    lines[0] = this.#partialLine + lines[0];
    this.#partialLine = lines.pop() ?? "";
    const blocks = [];
    for (const line of lines) {
      const name = line.slice(0, line.indexOf(":"));
      if (name === "event" || name === "data" || name === "id") this.#block[name] = line.slice(name.length + 1).trim();
      if (line.trim()) continue;
      blocks.push(this.#block);
      this.#block = {};
    }
    return blocks;
  }
}
