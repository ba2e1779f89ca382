/** Controls one of the machines of `make production ARGS=--manual`. */

import { once } from "node:events";
import { HOSTS, Machines } from "./machines.ts";

const [dir = "", action, name = "", ...words] = process.argv.slice(2);
const machines = new Machines(dir);

switch (HOSTS.includes(name) ? action : null) {
  case "run":
    [process.exitCode] = await once(
      machines.start(name, words.join(" ") || "bash", "inherit"),
      "exit",
    );
    break;
  case "off":
    await machines.powerOff(name);
    break;
  case "on":
    await machines.powerOn(name);
    break;
  case "reset":
    await machines.erase(name);
    await machines.powerOn(name);
    break;
  default:
    console.error(`usage: machine run|off|on|reset ${HOSTS.join("|")} [COMMAND]`);
    process.exitCode = 2;
}
