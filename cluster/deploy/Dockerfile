# One Balsa node. Build it in the root of the repository: docker build -f cluster/deploy/Dockerfile -t balsa .
FROM node:24-bookworm-slim AS package
WORKDIR /source
COPY package.json package-lock.json .npmrc ./
# Compiling TypeScript does not need SQLite, so nothing is compiled or downloaded for it.
RUN npm ci --ignore-scripts
COPY . .
RUN npm pack

# Debian, like most machines: nodes with different C libraries refuse to connect.
FROM node:24-bookworm-slim
WORKDIR /balsa
COPY --from=package /source/balsa-*.tgz balsa.tgz
# On Node 24 npm installs a better-sqlite3 that contains binaries, so the image needs no compiler.
RUN npm install --ignore-scripts --no-audit --no-fund ./balsa.tgz && rm balsa.tgz && npm cache clean --force
RUN install -d -o 1000 -g 1000 /data
ENV NODE_ENV=production BALSA_DIR=/data PATH=/balsa/node_modules/.bin:$PATH
# The user "node", as a number, because Kubernetes checks only numbers with runAsNonRoot.
USER 1000
VOLUME /data
# One thread collects garbage: on the few cores of a container V8's helpers cost more than they save.
ENTRYPOINT ["node", "--single-threaded-gc", "/balsa/node_modules/balsa/dist/cli/main.js"]
CMD ["serve"]
