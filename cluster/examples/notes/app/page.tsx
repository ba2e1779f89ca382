/** Shows the user's notes, or a form to sign in. */

import { headers } from "next/headers";
import { auth } from "../lib/auth";
import { Notes, SignIn } from "./forms";

export default async function Page() {
  const session = await auth.api.getSession({ headers: await headers() });
  return session === null ? <SignIn /> : <Notes name={session.user.name} />;
}
