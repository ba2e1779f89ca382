/** The values of the post that every application stores as its nth. */
export function postOf(n) {
  const published = new Date(n * 1e11);
  return { title: `post ${n}`, price: n / 4, isPublic: n % 2 === 0, published, facts: { n } };
}

export const tags = () => [{ name: "a" }, { name: "b" }];
