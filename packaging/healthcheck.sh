#!/bin/sh
# The health check of the image. It contacts the address of PRKDB_LISTEN, unless PRKDB_SERVER names another one.
case $PRKDB_LISTEN in
  '' | 0.0.0.0:9090) exec prkdb health ;;
  0.0.0.0:*) own=127.0.0.1:${PRKDB_LISTEN##*:} ;;
  '[::]':*) own=localhost:${PRKDB_LISTEN##*:} ;;
  *) own=$PRKDB_LISTEN ;;
esac
exec prkdb health --server "${PRKDB_SERVER:-$own}"
