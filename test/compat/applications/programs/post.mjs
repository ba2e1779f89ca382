/** Returns the values of the nth post, which are the same for every application. */
export function postOf(n) {
  const published = new Date(n * 1e11);
  return { title: `post ${n}`, price: n / 4, isPublic: n % 2 === 0, published, facts: { n } };
}

export const tags = () => [{ name: "a" }, { name: "b" }];
