// A temporary node for the tests of an application. It needs Node.js, so it is imported from "conuredb/testing".

import { spawn } from "node:child_process";
import { Client } from "./client.js";

/** An empty node on free local ports. It exits and deletes its data when it is closed, or when this process ends. */
export interface TemporaryNode {
  readonly client: Client;
  /** The URL of the HTTP API. */
  readonly url: string;
  /** The URL of the etcd API, unless a flag has disabled that. */
  readonly etcdUrl: string | null;
  /** Closes the client, and waits until the node has exited. */
  close(): Promise<void>;
}

/** Starts a node from the `conure-db` on the PATH, with these further flags. */
export async function startNode(...flags: string[]): Promise<TemporaryNode> {
  const child = spawn("conure-db", ["--temporary", ...flags], { stdio: ["pipe", "pipe", "inherit"] });
  const exited = new Promise((resolve) => child.on("exit", resolve));
  await new Promise((resolve, reject) => {
    child.on("spawn", resolve);
    child.on("error", (cause) => reject(new Error("cannot run conure-db; add its directory to PATH", { cause })));
  });
  let line = "";
  for await (const chunk of child.stdout) if ((line += new TextDecoder().decode(chunk)).endsWith("\n")) break;
  // A test that forgets to close its node can still end.
  child.unref();
  if (!line) throw new Error("conure-db did not start; see its error output");
  child.stdin.unref();
  const { http: url, etcd: etcdUrl } = JSON.parse(line);
  const client = new Client(url);
  const close = async (): Promise<void> => {
    client.close();
    child.ref();
    child.stdin.destroy();
    await exited;
  };
  return { client, url, etcdUrl, close };
}
