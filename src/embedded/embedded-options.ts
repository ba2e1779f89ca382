/** The options of `openNode` and their validation. */

import type { ArchiveCredentials } from "../archive/s3-store.ts";
import type { ExtensionOptions } from "../model/extension.ts";
import type { Limits } from "../model/limits.ts";
import { optionSchemas } from "../model/option-schemas.ts";
import { parseStrictOptions } from "../model/validation.ts";
import type { ProgramOptions } from "../node/config.ts";
import type { OwnTlsOptions } from "../tls/credentials.ts";

/**
 * Besides these members, it has each option that docs/reference/options.md lists for `openNode`.
 */
export interface EmbeddedNodeOptions extends Partial<Omit<ProgramOptions, "peers">> {
  readonly id: number;
  readonly dir: string;
  readonly listen: string;
  readonly peers?: ReadonlyMap<number, string> | { readonly [id: number]: string };
  readonly tls?: OwnTlsOptions;
  readonly extensions?: readonly ExtensionOptions[];
  readonly archiveCredentials?: ArchiveCredentials;
  readonly limits?: Partial<Limits>;
}

const SCHEMAS = optionSchemas(() => true, ["id", "dir", "listen"]);

/**
 * Validates the options of `openNode`.
 * @throws BalsaError INVALID_ARGUMENT, with the option's name in `facts.option`
 */
export function checkEmbeddedOptions(options: EmbeddedNodeOptions): void {
  parseStrictOptions("openNode", SCHEMAS, options);
}
