// The part of Node.js that testing.ts uses. Its full declarations would let the other modules use what browsers lack.

declare module "node:child_process" {
  interface Pipe extends AsyncIterable<Uint8Array> {
    destroy(): void;
    unref(): void;
  }
  interface ChildProcess {
    stdin: Pipe;
    stdout: Pipe;
    on(event: "exit" | "spawn" | "error", listener: (result: unknown) => void): this;
    ref(): void;
    unref(): void;
  }
  export function spawn(program: string, flags: string[], options: { stdio: string[] }): ChildProcess;
}
