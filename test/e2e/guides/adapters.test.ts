/** Tests that the guides for ORMs and query builders work as written. */

import { testGuides } from "./guide-tests.ts";

testGuides("adapters");
