/** The light or dark theme, which follows the system until the user chooses one. */

const KEY = "balsa.theme";
const root = document.documentElement;

export function restoreTheme(): void {
  root.dataset["theme"] = localStorage.getItem(KEY) ?? "system";
}

export function toggleTheme(): void {
  const system = matchMedia("(prefers-color-scheme: dark)").matches ? "dark" : "light";
  const next = (localStorage.getItem(KEY) ?? system) === "dark" ? "light" : "dark";
  if (next === system) localStorage.removeItem(KEY);
  else localStorage.setItem(KEY, next);
  restoreTheme();
}

/**
 * Resolves a color of styles/base.css for a canvas, which understands neither variables nor
 * `light-dark()`.
 */
export function themeColor(name: string): string {
  const probe = document.head;
  probe.style.color = `var(--${name})`;
  return getComputedStyle(probe).color;
}
