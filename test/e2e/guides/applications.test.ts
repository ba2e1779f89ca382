/** Tests that the README and the guides that no other file follows work as written. */

import { testGuides } from "./guide-tests.ts";

testGuides("applications");
