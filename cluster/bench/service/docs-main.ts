/**
 * `make bench-docs` regenerates the chart and the tables from the recorded results, without
 * measuring.
 */

import { readRecording, writeRecording } from "./recording.ts";

writeRecording(readRecording());
