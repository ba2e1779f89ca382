/** The parts of the page that run in the browser. */

"use client";

import { createAuthClient } from "better-auth/react";
import { useEffect, useState } from "react";
import type { note } from "../lib/schema";

const client = createAuthClient();

export function SignIn() {
  const [problem, setProblem] = useState("");
  async function submit(form: FormData) {
    const [email, password] = [`${form.get("email")}`, `${form.get("password")}`];
    const { error } = form.has("isNew")
      ? await client.signUp.email({ email, password, name: email })
      : await client.signIn.email({ email, password });
    if (error) setProblem(error.message ?? error.statusText);
    else location.reload();
  }
  return (
    <form action={submit}>
      <input name="email" type="email" aria-label="Email" placeholder="Email" required />
      <input
        name="password"
        type="password"
        aria-label="Password"
        placeholder="Password"
        required
      />
      <label>
        <input name="isNew" type="checkbox" /> New account
      </label>
      <button type="submit">Sign in</button>
      <p>{problem}</p>
    </form>
  );
}

export function Notes({ name }: { name: string }) {
  const [notes, setNotes] = useState<(typeof note.$inferSelect)[]>([]);
  useEffect(() => {
    const events = new EventSource("/api/notes");
    events.onmessage = ({ data }) => setNotes(JSON.parse(data));
    return () => events.close();
  }, []);
  async function add(form: FormData) {
    const response = await fetch("/api/notes", { method: "POST", body: form.get("body") });
    if (!response.ok) throw new Error(`the note was not saved: ${response.statusText}`);
  }
  return (
    <form action={add}>
      <h1>Notes of {name}</h1>
      <input name="body" aria-label="Note" required />
      <button type="submit">Add</button>
      <ul>
        {notes.map(({ id, body, words }) => (
          <li key={id}>
            {body} ({words ?? "…"} words)
          </li>
        ))}
      </ul>
    </form>
  );
}
