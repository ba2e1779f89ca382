#!/usr/bin/env bash
# The steps of a release, which workflows/release.yml runs on GitHub and `make rehearsal` on loopback.
# Run `.github/release.sh STEP` in a checkout that you can throw away, because the steps change its files.
#
#   TAG              the release, such as v1.2.3
#   REPOSITORY_URL   the repository's page
#   REGISTRY         the prefix of the image and the chart, such as ghcr.io/OWNER
#   REGISTRY_USER, REGISTRY_TOKEN, NPM_TOKEN   only for the publish steps
#
# The build steps write to build/release/. The publish steps upload those files, and run none of their code.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/.."

out=$PWD/build/release
version=${TAG#v}
# The names of images must be in lower case.
registry=$(tr '[:upper:]' '[:lower:]' <<< "$REGISTRY")
image=$registry/balsa:$version

fail() {
  echo "$*" >&2
  exit 1
}

check() {
  [[ $TAG =~ ^v[0-9]+\.[0-9]+\.[0-9]+$ ]] || fail "the tag $TAG does not have the form v1.2.3"
  [[ $(node -p 'require("./package.json").version') == "$version" ]] || fail "package.json does not have the version $version"
  for key in version appVersion; do
    grep -qxF "$key: $version" cluster/deploy/kubernetes/Chart.yaml || fail "Chart.yaml does not have the $key $version"
  done
  [[ -d test/releases/data/$version ]] || fail "the data of $version has not been recorded: run make record-release"
  [[ -n $(notes) ]] || fail "docs/CHANGELOG.md has no section with the heading: ## $version (YYYY-MM-DD)"
}

# Prints the version's section of the changelog, with links that work outside the repository.
notes() {
  awk -v version="$version" '/^## / { found = $2 == version && $3 ~ /^\([0-9-]+\)$/; next } found' docs/CHANGELOG.md |
    sed -E "s|\]\(([^):]+)\)|]($REPOSITORY_URL/blob/$TAG/docs/\1)|g"
}

# Replaces the documents' instructions for a clone with those for the published packages; see CONTRIBUTING.md.
edit_documents() {
  git ls-files -z '*.md' ':!test' | xargs -0 sed -i -E \
    -e '/^<!-- unpublished -->$/,/^<!-- published:$/d' -e '/^end -->$/d' \
    -e 's|PATH/TO/balsa-[0-9.]+tgz|balsa|' -e "/^    docker /s|IMAGE|$image|"
}

# Builds and tests the SQLite extension for this platform.
build_extension() {
  npm ci
  npm run build
  npx vitest run /hooks. /row-hash.
  cp -R dist/hooks "$out/"
}

# Builds the image for this processor. Arguments go to `docker build`.
build_image() {
  docker build "$@" --file cluster/deploy/Dockerfile --tag "$image" \
    --label "org.opencontainers.image.source=$REPOSITORY_URL" --label "org.opencontainers.image.version=$version" .
  docker run --rm --network none "$image" --version
  docker save --output "$out/image-$(docker image inspect --format '{{.Architecture}}' "$image").tar" "$image"
}

# Packs both packages and the chart, with the extensions of all platforms.
build_packages() {
  npm ci --ignore-scripts
  npm run build
  cp "$out"/hooks/*.so dist/hooks/
  edit_documents
  npm pkg set repository.type=git "repository.url=git+$REPOSITORY_URL.git" "bugs=$REPOSITORY_URL/issues" "homepage=$REPOSITORY_URL"
  sed -i "s|^image: .*|image: $image|" cluster/deploy/kubernetes/values.yaml
  # Their scripts would build again, which removes the extensions of the other platforms.
  npm pack --silent --ignore-scripts --pack-destination "$out"
  npm run --silent --ignore-scripts pack-client "$out"
  helm package cluster/deploy/kubernetes --destination "$out/chart"
  notes > "$out/notes.md"
}

# SITE_BASE is the path of the site's URL.
build_site() {
  npm ci --ignore-scripts
  edit_documents
  make site
  cp -R build/site "$out/"
}

# Publishes the image of each processor under one tag. There is no `latest`, because nodes upgrade one at a time.
publish_image() {
  docker login "${registry%%/*}" --username "$REGISTRY_USER" --password-stdin <<< "$REGISTRY_TOKEN"
  local file tags=()
  for file in "$out"/image-*.tar; do
    local tag=$image-$(basename "${file##*-}" .tar)
    docker load --input "$file"
    docker tag "$image" "$tag"
    docker push "$tag"
    tags+=("$tag")
  done
  docker manifest create "$image" "${tags[@]}"
  docker manifest push --purge "$image"
}

publish_chart() {
  helm registry login "${registry%%/*}" --username "$REGISTRY_USER" --password-stdin <<< "$REGISTRY_TOKEN"
  helm push "$out/chart/balsa-$version.tgz" "oci://$registry/charts"
}

# npm accepts a version only once, so a repeated run skips a package that it has already published.
publish_packages() {
  local name url=$(npm config get registry)
  url=${url%/}/
  export NPM_CONFIG_USERCONFIG=$out/npmrc
  printf '%s\n' "registry=$url" "${url#*:}:_authToken=\${NPM_TOKEN}" > "$NPM_CONFIG_USERCONFIG"
  for name in balsa-client balsa; do
    local file=$out/$name-$version.tgz published=$(npm view "$name@$version" dist.integrity 2> /dev/null)
    if [[ -z $published ]]; then
      npm publish --access public --loglevel warn "$file"
    elif [[ $published != "sha512-$(openssl dgst -sha512 -binary "$file" | openssl base64 -A)" ]]; then
      fail "$name $version has already been published with other content: release a new version"
    fi
  done
}

case ${1:-} in
  check | build-extension | build-image | build-packages | build-site | publish-image | publish-chart | publish-packages)
    mkdir -p "$out"
    "${1/-/_}" "${@:2}"
    ;;
  *) fail "unknown step: ${1:-}" ;;
esac
