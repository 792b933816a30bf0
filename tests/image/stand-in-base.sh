#!/usr/bin/env bash
# Imports the image `warren-stand-in`, which replaces Alpine on a Debian machine that reaches no registry. It has no apk.
set -euo pipefail

work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
cd "$work"

apt-get download bash-static busybox-static gosu
for package in ./*.deb; do
    dpkg --extract "$package" packages
done

mkdir -p root/{bin,etc,root,usr/bin}
mkdir -m 1777 root/tmp
copy() {
    cp "$(find packages -type f -path "*bin/$1")" "root/bin/$2"
}
copy busybox busybox
copy bash-static bash
# Debian has no su-exec, which is a smaller gosu.
copy gosu su-exec
for name in $(root/bin/busybox --list); do
    [ -e "root/bin/$name" ] || ln -s busybox "root/bin/$name"
done
ln -s /bin/busybox root/usr/bin/env
echo root:x:0:0::/root:/bin/sh >root/etc/passwd
printf '%s\n' root:x:0: ping:x:999: >root/etc/group

tar --create --directory root --owner 0 --group 0 . | docker import - warren-stand-in
