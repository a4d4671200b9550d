export { Client } from "./client.js";
export type { LockOptions } from "./client.js";
export {
  AccessDenied,
  ConditionFailed,
  ConureError,
  HistoryTrimmed,
  LeaseLost,
  OutOfBounds,
  Unavailable,
} from "./errors.js";
export type { Applied } from "./errors.js";
export type {
  AddOptions,
  CopyOptions,
  DeletePrefixOptions,
  FolderOptions,
  PutOptions,
  ReadOptions,
  ScanOptions,
  UpdateOptions,
  WatchOptions,
} from "./keys.js";
export type { Lease, Lock } from "./lease.js";
export type { Mirror, MirrorOptions } from "./mirror.js";
export type { Bounds, Change, Data, Item, Lifetime, Options, Usage } from "./model.js";
export type { Snapshot } from "./replica.js";
export type { ClientOptions } from "./transport.js";
export * as txn from "./txn.js";
export type { Watch } from "./watch.js";
