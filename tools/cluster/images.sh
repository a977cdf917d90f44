# Builds the nodes' Debian and all images from Debian's and conda-forge's packages. No registry is needed.

STAGE=$CLUSTER_DIR/stage # the files of the next image
NODE_PACKAGES=containerd,runc,containernetworking-plugins,iptables,nftables,conntrack,iproute2,procps,mount,netbase
NODE_PACKAGES+=,python3,curl,socat,busybox-static,netcat-openbsd,wget
PYTHON_VERSION=$(cat "$CHECKOUT/.python-version")
PYTHON_HOME=/opt/python$PYTHON_VERSION BASE_IMAGE=$REPOSITORY/python:$PYTHON_VERSION

export CONTAINERS_STORAGE_CONF=$CLUSTER_DIR/storage.conf BUILDAH_ISOLATION=chroot

prepare() { # [COMMIT]
    local program
    for program in micromamba mmdebstrap buildah ip curl make; do
        command -v "$program" >/dev/null || die "install $program"
    done
    mkdir -p "$IMAGES"
    printf '[storage]\ndriver = "overlay"\ngraphroot = "%s/root"\nrunroot = "%s/run"\n' \
        "$CLUSTER_DIR/buildah" "$CLUSTER_DIR/buildah" >"$CONTAINERS_STORAGE_CONF"
    [ -x "$CLUSTER_DIR/conda/bin/kubeadm" ] ||
        micromamba create --yes --quiet --prefix "$CLUSTER_DIR/conda" --override-channels -c conda-forge \
            "kubernetes-server=$KUBERNETES" "kubernetes-client=$KUBERNETES" "etcd=$ETCD" "coredns=$COREDNS" >/dev/null
    make_debian "$CLUSTER_DIR/python" ca-certificates,netbase
    make_debian "$ROOT" "$NODE_PACKAGES"
    add_python "$CLUSTER_DIR/python"
    add_python "$ROOT" # the nodes run the image's environment, too
    say "Debian is there"
    [ -f "$IMAGES/pause.tar" ] || make_kubernetes_images
    [ -f "$IMAGES/shop.tar" ] || make_shop_image
    say "the images of Kubernetes are there"
    make_kubevip_images "$@"
    say "the image of kubevip is there"
}

make_debian() { # FOLDER PACKAGES
    [ ! -d "$1" ] || return 0
    rm -rf --one-file-system "$1.new"
    mmdebstrap --quiet --variant=apt --include="$2" --dpkgopt='path-exclude=/usr/share/man/*' \
        --dpkgopt='path-exclude=/usr/share/doc/*' --dpkgopt='path-exclude=/usr/share/locale/*' bookworm "$1.new"
    mv "$1.new" "$1"
}

add_python() { # FOLDER: the packages' Python, with a link where the official image has its own
    [ -d "$1$PYTHON_HOME" ] || "$CHECKOUT/tools/unpack_python.py" "$1$PYTHON_HOME" --prefix "$PYTHON_HOME"
    ln -sf "$PYTHON_HOME/bin/python" "$1/usr/local/bin/python"
}

stage() { # FILE... of the nodes' Debian, with their libraries
    local file
    # /bin/true brings the loader, which conda-forge's programs need although ldd calls them static.
    for file in "$@" $(chroot "$ROOT" ldd /bin/true "$@" 2>/dev/null | grep -oP '\s\K/\S+' | sort -u); do
        mkdir -p "$STAGE${file%/*}"
        cp -L "$ROOT$(chroot "$ROOT" readlink -f "$file")" "$STAGE$file"
    done
}

stage_busybox() {
    local applet
    stage /bin/busybox
    for applet in $(chroot "$ROOT" busybox --list); do
        [ -e "$STAGE/bin/$applet" ] || ln -s busybox "$STAGE/bin/$applet"
    done
}

commit_folder() { # FOLDER NAME [OPTIONS OF buildah config]
    local container
    container=$(buildah from scratch)
    buildah add --quiet "$container" "$1" / >/dev/null
    buildah config --env "PATH=$NODE_PATH:/bin" "${@:3}" "$container"
    buildah commit --quiet --rm "$container" "$2" >/dev/null
}

save_image() { # NAME ARCHIVE
    rm -f "$2.new"
    buildah push --quiet "$1" "docker-archive:$2.new:$1"
    mv "$2.new" "$2"
}

make_staged_image() { # NAME [OPTIONS OF buildah config]
    local short=${1##*/}
    commit_folder "$STAGE" "$@"
    save_image "$1" "$IMAGES/${short%:*}.tar"
    rm -rf "$STAGE"
}

make_kubernetes_images() {
    local part
    rm -rf "$STAGE"
    cp "$CLUSTER_DIR"/conda/bin/{kube-{apiserver,controller-manager,scheduler,proxy},kube{adm,let,ctl},etcd,coredns} \
        "$ROOT/usr/local/bin/"
    for part in kube-{apiserver,controller-manager,scheduler}:"v$KUBERNETES" "etcd:$ETCD" "coredns:$COREDNS"; do
        stage "/usr/local/bin/${part%:*}"
        make_staged_image "$REPOSITORY/$part"
    done
    # shellcheck disable=SC2046
    stage /usr/local/bin/kube-proxy /usr/sbin/{nft,xtables-nft-multi} /etc/protocols \
        $(cd "$ROOT" && printf '/%s ' usr/lib/*/xtables/*.so)
    for part in {iptables,ip6tables}{,-save,-restore}; do ln -s xtables-nft-multi "$STAGE/usr/sbin/$part"; done
    make_staged_image "$REPOSITORY/kube-proxy:v$KUBERNETES"
    stage /bin/busybox
    make_staged_image "registry.k8s.io/pause:$PAUSE" --entrypoint '["/bin/busybox","sleep","2147483647"]'
}

make_shop_image() {
    stage_busybox
    stage /usr/bin/socat
    cp -r "$HERE/shop/." "$STAGE"
    make_staged_image "$REPOSITORY/shop:1" --entrypoint '["/shop"]'
}

make_kubevip_images() { # [COMMIT]
    local certificates=/etc/ssl/certs/ca-certificates.crt options container commit
    buildah inspect --type image "$BASE_IMAGE" >/dev/null 2>&1 ||
        commit_folder "$CLUSTER_DIR/python" "$BASE_IMAGE"
    # The build trusts what this machine trusts, as an index behind a proxy needs it. The image keeps nothing of that.
    printf '[global]\ncert = %s\n' "$certificates" >"$CLUSTER_DIR/pip.conf"
    options=(--layers --pull-never --build-arg "BASE=$BASE_IMAGE")
    options+=(--volume "$certificates:$certificates:ro" --volume "$CLUSTER_DIR/pip.conf:/etc/pip.conf:ro")

    BUILDER=buildah make -C "$CHECKOUT" image IMAGE= PLATFORM= ARGS="${options[*]} --iidfile $CLUSTER_DIR/image-id" \
        >"$CLUSTER_DIR/build.log" 2>&1 || die "the build failed: $CLUSTER_DIR/build.log"
    mv "$CHECKOUT/dist/kubevip-image.tar" "$IMAGES/kubevip.tar"
    # The nodes get the command, too, as if pip had installed it.
    container=$(buildah from --pull-never "$(cat "$CLUSTER_DIR/image-id")")
    rm -rf "$CLUSTER_DIR/kubevip"
    cp -a "$(buildah mount "$container")/opt/kubevip" "$CLUSTER_DIR/kubevip"
    buildah rm "$container" >/dev/null

    [ -n "${1:-}" ] || return 0
    commit=$(git -C "$CHECKOUT" rev-parse "$1")
    [ "$commit" != "$(cat "$CLUSTER_DIR/released" 2>/dev/null)" ] || return 0
    rm -rf "$STAGE" && mkdir "$STAGE"
    git -C "$CHECKOUT" archive "$commit" | tar -x -C "$STAGE"
    buildah build "${options[@]}" --tag docker.io/library/kubevip:released "$STAGE" >"$CLUSTER_DIR/build.log" 2>&1 ||
        die "the build of $1 failed: $CLUSTER_DIR/build.log"
    save_image docker.io/library/kubevip:released "$IMAGES/released.tar"
    rm -rf "$STAGE"
    echo "$commit" >"$CLUSTER_DIR/released"
}
