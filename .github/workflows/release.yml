# Publishes the tagged commit. CONTRIBUTING.md lists the steps that come before the tag.
name: Release

on:
  push:
    tags: ["v*"]

permissions:
  contents: read

jobs:
  ci:
    uses: ./.github/workflows/ci.yml

  extension:
    strategy:
      matrix:
        runner: [ubuntu-24.04, ubuntu-24.04-arm, macos-15, macos-15-intel]
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 15
    env:
      MACOSX_DEPLOYMENT_TARGET: "11.0"
    steps:
      - uses: actions/checkout@v5
      - uses: actions/setup-node@v5
        with:
          node-version: 24
      - name: Build and test the SQLite extension
        run: |
          npm ci
          npm run build
          npx vitest run test/engine/shared/sqlite/hooks.test.ts test/engine/shared/content/row-hash.slow.test.ts
      - uses: actions/upload-artifact@v4
        with:
          name: extension-${{ matrix.runner }}
          path: dist/hooks/

  publish:
    needs: [ci, extension]
    runs-on: ubuntu-latest
    timeout-minutes: 30
    permissions:
      contents: write
      id-token: write # For npm's provenance statement.
    steps:
      - uses: actions/checkout@v5
      - uses: actions/setup-node@v5
        with:
          node-version: 24
      - name: Check the version, its stored data and its changelog entry
        run: |
          version=${GITHUB_REF_NAME#v}
          test "$version" = "$(node -p 'require("./package.json").version')"
          test -d "test/releases/data/$version"
          awk -v version="$version" '/^## / { found = $2 == version && $3 ~ /^\([0-9-]+\)$/; next } found' \
            docs/CHANGELOG.md > "$RUNNER_TEMP/notes.md"
          test -s "$RUNNER_TEMP/notes.md"
      - run: npm ci && npm run build
      - uses: actions/download-artifact@v5
        with:
          pattern: extension-*
          merge-multiple: true
          path: dist/hooks/
      - name: Pack without building again, which would remove the other platforms' binaries
        run: |
          url=$GITHUB_SERVER_URL/$GITHUB_REPOSITORY
          npm pkg set repository.type=git "repository.url=git+$url.git" "bugs=$url/issues" "homepage=$url"
          npm pack --ignore-scripts
      - name: Publish to npm
        env:
          NPM_TOKEN: ${{ secrets.NPM_TOKEN }}
        run: |
          registry=$(npm config get registry)
          npm config set "${registry#https:}:_authToken" "$NPM_TOKEN"
          npm publish --provenance --access public ./balsa-*.tgz
      - name: Create the GitHub release
        env:
          GH_TOKEN: ${{ github.token }}
        run: gh release create "$GITHUB_REF_NAME" --notes-file "$RUNNER_TEMP/notes.md" ./balsa-*.tgz
