export { Client } from "./client.js";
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
  ClientOptions,
  CopyOptions,
  DeletePrefixOptions,
  FolderOptions,
  LockOptions,
  MirrorOptions,
  PageOptions,
  PutOptions,
  ReadOptions,
  ScanOptions,
  UpdateOptions,
  WatchOptions,
} from "./options.js";
export type { Lease, Lock } from "./lease.js";
export type { Mirror } from "./mirror.js";
export type { Bounds, Change, Data, Item, Lifetime, Options, Page, Usage } from "./model.js";
export type { Snapshot } from "./replica.js";
export * as txn from "./txn.js";
export type { Watch } from "./watch.js";
