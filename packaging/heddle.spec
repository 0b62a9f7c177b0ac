# The RPM package. `cargo xtask packages` defines `tree`, the directory with its files, and `scripts`, that of the scripts.
Name: heddle
Version: %{heddle_version}
Release: 1
Summary: Pod network for container hosts and clusters
License: Apache-2.0
AutoReqProv: no

%description
CNI plugins that are compatible with the reference plugins, and an overlay
network daemon that connects nodes by VXLAN or direct routes.

%install
cp -R %{tree}/. %{buildroot}
# For `prerm`.
ln %{buildroot}/usr/bin/heddle %{buildroot}/usr/lib/heddle/heddle-%{version}

%post -f %{scripts}/postinst
%preun -f %{scripts}/prerm
%postun -f %{scripts}/postrm

%files
%defattr(-, root, root, 755)
# A minimal system may lack them.
%dir /usr/share/bash-completion
%dir /usr/share/bash-completion/completions
%dir /usr/share/fish
%dir /usr/share/fish/vendor_completions.d
%dir /usr/share/zsh
%dir /usr/share/zsh/site-functions
/usr/bin/heddle
/usr/bin/kubectl-heddle
/usr/lib/heddle
/usr/lib/systemd/system/heddle-docker.service
/usr/lib/systemd/system/heddle-early.service
/usr/lib/systemd/system/heddle.service
/usr/share/bash-completion/completions/heddle
/usr/share/doc/heddle
/usr/share/fish/vendor_completions.d/heddle.fish
/usr/share/man/man1/*
/usr/share/zsh/site-functions/_heddle
