# The build context needs server.mjs and the application's package.json and package-lock.json, with quorate as a
# dependency. If quorate is not installed from a registry, put its tarball there too.
FROM node:26-slim
ENV NODE_ENV=production
WORKDIR /app
COPY package.json package-lock.json *.tgz ./
RUN npm ci --omit=dev
# The build fails here if the tarball's LevelDB was compiled for another system than this image.
RUN node -e "require('quorate').openLocal({ location: 'check' }).then((store) => store.close())" && rm -r check
COPY server.mjs ./
# A new volume inherits the owner of this directory.
RUN mkdir /data && chown node /data
USER node
# Run node directly, because npm and shells do not forward SIGTERM.
CMD ["node", "server.mjs"]
