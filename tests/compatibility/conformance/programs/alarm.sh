#!/bin/sh
# Replaces `rabbitmqctl set_vm_memory_high_watermark FRACTION`. A fraction near 0 raises an alarm, and
# any other ends it. A client can trigger an alarm of Warren only with a full disk, so the script fills
# the volume of the data. $DATA is the volume, and $SAID is the broker's log.
case "$1 $2" in
    "set_vm_memory_high_watermark 0.0001") ;;
    "set_vm_memory_high_watermark "*) exec rm -f "$DATA/ballast" ;;
    *) exit 64 ;;
esac
free=$(df --output=avail --block-size=1 "$DATA" | tail -n 1)
fallocate --length "$((free - 8388608))" "$DATA/ballast" || exit 1
for _ in $(seq 100); do
    grep -q "the volume is almost full" "$SAID" && exit 0
    sleep 0.1
done
exit 1
