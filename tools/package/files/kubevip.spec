# formats.py fills in the names that begin with a dollar sign. The files are finished, so rpmbuild must not change them.
%global __os_install_post %{nil}
%global _build_id_links none
%global _binary_payload w$compression.gzdio

Name: kubevip
Version: $version
Release: $release
Summary: $summary
License: MIT
Packager: $maintainer
$url
AutoReqProv: no

%description
$description

%install
cp -al "%{files_root}/." "%{buildroot}"

%posttrans
$posttrans

%preun
$preun

%postun
[ ! -d /run/systemd/system ] || systemctl daemon-reload || true

%files
%defattr(-,root,root)
%dir /etc/kubevip
/usr/bin/kubevip
/usr/lib/kubevip
/usr/lib/systemd/system/kubevip.service
/usr/share/bash-completion/completions/kubevip
/usr/share/doc/kubevip
/usr/share/fish/vendor_completions.d/kubevip.fish
/usr/share/man/man8/kubevip.8.gz
/usr/share/zsh/site-functions/_kubevip
