# Builds the guests' disk: Debian 12 with its own kernel and systemd, and without kubevip.

PACKAGES=linux-image-amd64,systemd-sysv,udev,dbus,kmod,procps,iproute2,iputils-ping,curl,qemu-guest-agent
PACKAGES+=,python3-venv,ifupdown,nftables,iptables,firewalld,ufw,network-manager,nginx-light
PACKAGES+=,exim4-daemon-light,bsd-mailx,psmisc,openssh-server,python3-apt,rpm
# These are installed, and off until a test starts them. ifupdown has the network, as on a Debian server.
UNITS_OFF=(nftables firewalld ufw NetworkManager NetworkManager-wait-online nginx exim4 exim4-base.timer
    apt-daily.timer apt-daily-upgrade.timer)

prepare() { # does nothing while the image is the one that this file describes
    local root=$MACHINES_DIR/root wanted
    wanted=$(sha256sum <"$HERE/image.sh")
    [ "$(cat "$IMAGE/made-by" 2>/dev/null)" != "$wanted" ] || return 0
    rm -rf --one-file-system "$root" "$IMAGE"
    mkdir -p "$IMAGE"
    say "building the image; that takes some minutes"
    # An initrd with four modules is built, and unpacked by an emulated processor, in a fraction of the time.
    # shellcheck disable=SC2016
    mmdebstrap --quiet --variant=apt --include="$PACKAGES" --dpkgopt=force-unsafe-io --dpkgopt=force-confold \
        --dpkgopt='path-exclude=/usr/share/doc/*' --dpkgopt='path-exclude=/usr/share/locale/*' \
        --essential-hook='mkdir -p "$1/etc/initramfs-tools/conf.d"' \
        --essential-hook='echo MODULES=list >"$1/etc/initramfs-tools/conf.d/few"' \
        --essential-hook='printf "%s\n" virtio_pci virtio_blk ext4 crc32c_generic >"$1/etc/initramfs-tools/modules"' \
        bookworm "$root"
    systemctl --quiet --root "$root" disable "${UNITS_OFF[@]}"
    echo '/dev/vda / ext4 defaults 0 0' >"$root/etc/fstab"
    # Nothing of the building machine stays, and each guest makes its own identity.
    : >"$root/etc/resolv.conf"
    : >"$root/etc/machine-id"
    rm -f "$root/etc/hostname" "$root/var/lib/dbus/machine-id"
    cp "$root"/boot/vmlinuz-* "$IMAGE/vmlinuz"
    cp "$root"/boot/initrd.img-* "$IMAGE/initrd"
    mkfs.ext4 -q -d "$root" "$IMAGE/disk" 4G
    mv "$root" "$IMAGE/root" # for containers
    echo "$wanted" >"$IMAGE/made-by"
}
