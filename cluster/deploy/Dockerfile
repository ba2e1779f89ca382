# Builds the image of a Balsa node. Run from the repository root: docker build -f cluster/deploy/Dockerfile -t balsa .
# This stage needs a C compiler for Balsa's SQLite extension.
FROM node:24-bookworm AS package
WORKDIR /source
COPY package.json package-lock.json .npmrc ./
# The build needs only SQLite's headers, so SQLite itself is not compiled or downloaded.
RUN npm ci --ignore-scripts
COPY . .
RUN npm pack

# Use Debian, whose C library is the most common one, because nodes with different C libraries refuse to connect.
FROM node:24-bookworm-slim
WORKDIR /balsa
COPY --from=package /source/balsa-*.tgz balsa.tgz
# On Node 24, npm installs a version of better-sqlite3 with prebuilt binaries, so the image needs no compiler.
RUN npm install --ignore-scripts --no-audit --no-fund ./balsa.tgz && rm balsa.tgz && npm cache clean --force
RUN install -d -o 1000 -g 1000 /data
ENV NODE_ENV=production BALSA_DIR=/data BALSA_LISTEN_HOST=0.0.0.0 PATH=/balsa/node_modules/.bin:$PATH
# The record of the founding stays in the container, so a restart with an empty volume founds no second cluster.
ENV BALSA_FOUNDED_FILE=/tmp/balsa-founded
# This is the user "node". It is given as a number because Kubernetes can verify runAsNonRoot only for numeric ids.
USER 1000
VOLUME /data
# Collect garbage on a single thread, because V8's helper threads cost more than they save on a container's few cores.
ENTRYPOINT ["node", "--single-threaded-gc", "/balsa/node_modules/balsa/dist/cli/main.js"]
# This refuses to start without --insecure, and says why.
CMD ["cluster"]
